"""``accord docker``: Docker's Engine API on the client's machine, with a workspace for each container.

``server`` speaks HTTP, and ``endpoints`` has the API. ``engine`` keeps the tables of images and containers.
``container`` gives a ``workspace`` Docker's lifecycle. It leaves its decisions to ``lifecycle``, ``lease``
and ``outages``, which do no I/O. ``records`` tells the user which results do not count. ``ports`` leads from
this machine into a container, and ``forwarding`` the other way. Only the gateway's public API is used.
"""
