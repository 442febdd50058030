"""Deadlines, adjustments, scores, scoreboards and exports."""
