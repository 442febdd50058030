"""Step 2: checks that a problem is sound, and that the server can run it. Start with ``validator.py``."""
