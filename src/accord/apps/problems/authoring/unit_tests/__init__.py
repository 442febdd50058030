"""Grading by the teacher's unit tests. ``programs`` holds the code that runs in sandboxes."""
