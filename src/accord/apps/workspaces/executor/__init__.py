"""Runs workspaces on an executor. Start reading at ``host``."""
