"""Workspaces: long-lived sandboxes whose files are durable. docs/explanation/workspaces.md has the design."""
