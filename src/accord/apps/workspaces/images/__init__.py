"""The registry client that executors (``executor/pulls.py``) and gateways (``image_finder.py``) use."""
