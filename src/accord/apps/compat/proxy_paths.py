"""The paths of the compatible APIs that the proxy in front of the gateways treats specially.

This module imports nothing, so that the proxy does not have to load Flask.
"""

SANDBOXFUSION_PATHS = (b"/run_code", b"/common_evaluate", b"/common_evaluate_batch")
"""SandboxFusion clients count any failure as a wrong answer, so the proxy retries these requests.

A retry waits for the original task instead of creating another.
"""
