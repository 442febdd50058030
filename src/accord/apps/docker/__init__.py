"""``accord docker``: Docker's Engine API on the client's machine, with a workspace for each container.

``server`` speaks HTTP, and ``endpoints`` has the API. ``engine`` keeps the tables of images and containers.
``container`` gives a ``workspace`` Docker's lifecycle. Only the gateway's public API is used.
"""
