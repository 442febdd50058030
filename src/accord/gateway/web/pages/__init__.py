"""The views of the website."""
