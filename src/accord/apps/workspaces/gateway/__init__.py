"""Serves workspaces over HTTP, and passes each call to its executor. Start reading at ``services``."""
