"""Step 3: finds the code in a model's reply. Start with ``extraction.py``."""
