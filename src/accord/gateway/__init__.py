"""The HTTP API and the website.

Both translate requests into calls to a judicator.
"""
