"""Converts what earlier releases have stored. No other code knows their formats.

Each module ``v0_N`` converts what release 0.N was the last to write. None is ever deleted. They work on
untyped documents, so they import no app, and spell out the keys that those releases used.

A release may have left older documents as they were, so a store's version says little about them. Each
conversion therefore recognizes its documents, and leaves all others unchanged. That also makes it safe to
repeat one after a crash.
"""
