"""Stores and places workspaces, and relays calls to their executors."""
