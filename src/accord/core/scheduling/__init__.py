"""Decide which executor runs which task: matching, fair shares and reputation."""
