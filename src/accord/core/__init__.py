"""Pure values and decisions: no clock, randomness, I/O, threads or logging.

Everything here is a function of its arguments. Time is passed in as ``now`` (seconds since the epoch, by
the store's clock). From the top layer down:

* ``lifecycle``: what an event does to a task or a batch, and the status and explanation that users see;
* ``grading``: test cases, and how outputs are checked;
* ``scheduling``: which executor gets which task, and how far it is trusted;
* ``cluster``: how nodes find and identify each other;
* ``model``: the values that all of these share.
"""
