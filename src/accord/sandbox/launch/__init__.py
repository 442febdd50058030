"""Creates sandboxes: bubblewrap or Landlock, mounts and the seccomp filter."""
