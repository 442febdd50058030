"""Images in registries. ``executor/pulls.py`` brings their layers into an executor's cache."""
