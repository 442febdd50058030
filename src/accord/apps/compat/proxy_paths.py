"""What the proxy must know of the compatible APIs. It imports nothing, since the proxy loads no Flask."""

SANDBOXFUSION_PATHS = (b"/run_code", b"/common_evaluate", b"/common_evaluate_batch")
"""SandboxFusion clients count any failure as a wrong answer, so the proxy retries these requests.

A retry joins the same task.
"""
