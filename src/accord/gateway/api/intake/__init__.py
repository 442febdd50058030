"""Parses and validates submitted tasks, batches and uploads."""
