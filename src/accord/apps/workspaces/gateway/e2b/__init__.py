"""An API that is compatible with E2B, a hosted sandbox service, so that E2B's clients work.

What E2B calls a sandbox is a workspace in Accord. Only this package uses E2B's terms.
"""
