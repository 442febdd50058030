"""Tests of Accord, one directory per tier; ``support`` holds the code that they share."""
