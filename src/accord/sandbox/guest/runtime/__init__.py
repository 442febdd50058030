"""Code that Python programs find in their box. It records an exception that nobody catches."""
