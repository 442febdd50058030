"""Step 4: builds the task that runs a program on a problem's tests. Start with ``builder.py``."""
