"""Runs one replica: compile, run the test cases, check the output."""
