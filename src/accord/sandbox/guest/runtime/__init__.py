"""Hooks that run inside sandboxed Python programs to record uncaught exceptions."""
