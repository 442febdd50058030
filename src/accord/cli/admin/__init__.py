"""Commands that start, inspect and maintain servers and clusters."""
