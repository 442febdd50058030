"""Runs one replica (one attempt at a task): compiles, runs test cases and checks the output."""
