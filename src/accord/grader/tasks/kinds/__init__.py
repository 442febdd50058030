"""The kinds of tests, one in each file. ``base.py`` has their interface, and ``formats`` reads them."""
