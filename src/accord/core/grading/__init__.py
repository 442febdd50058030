"""Test cases, output comparison, checkers and scores."""
