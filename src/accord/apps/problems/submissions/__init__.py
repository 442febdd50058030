"""Submitting programs to a problem, and judging them again."""
