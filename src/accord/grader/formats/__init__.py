"""Step 1: reads the files and rows of data sets. ``problems.py`` chooses the reader for a row."""
