"""Assignments: the problems of a course, with their deadlines, attempts and visibility."""
