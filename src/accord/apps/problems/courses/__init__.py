"""Courses and contests: their teachers, students and tokens."""
