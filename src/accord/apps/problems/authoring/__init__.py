"""From a package to a stored problem: reading it, and verifying it with its example submissions."""
