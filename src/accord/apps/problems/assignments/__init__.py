"""Manages assignments, with their deadlines, attempts and visibility."""
