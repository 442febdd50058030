"""The SandboxFusion-compatible API. Its rules are those of github.com/bytedance/SandboxFusion."""
