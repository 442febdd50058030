"""The ScaleBox-compatible API. Its rules are those of github.com/icip-cas/ScaleBox.

``api`` reads a request, and ``extraction`` finds the code in its completion. ``stdio``, ``functions`` and
``assertions`` each turn one type of test into a ``Suite``, which ``suites`` runs.
"""
