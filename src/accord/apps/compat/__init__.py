"""Doors for programs that use another service to run code: one file for each foreign API.

Each door makes tasks of its requests, and answers of their results. Queue, boxes and retries are those of all
tasks. ``common`` has what they share. The setting ``gateway.doors`` opens them.
"""
