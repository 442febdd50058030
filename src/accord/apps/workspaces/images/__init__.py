"""The registry client that ``executor/pulls.py`` and ``gateway/image_finder.py`` use."""
