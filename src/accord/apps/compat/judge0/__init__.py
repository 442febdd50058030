"""The Judge0-compatible API. Its rules are those of github.com/judge0/judge0.

``api`` has the endpoints, ``submissions`` turns a submission into a task, and ``results`` turns it back.
A submission's token is its task ID.
"""
