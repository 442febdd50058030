"""Step 5: runs the tasks, and reads what their results show. Start with ``runner.py``."""
