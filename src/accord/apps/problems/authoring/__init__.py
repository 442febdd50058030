"""Reads a problem package, verifies it with its example submissions, and stores it."""
