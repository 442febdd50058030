"""The judge: a program that runs in a box, and tells whether an output has the right form or answer.

Users' patterns and schemas are interpreted here and nowhere else. The judge runs under whatever Python
the box has (3.8 or later), without its site packages. So of the rest of accord it imports only
``core.answers`` and ``core.texts``, and nobody imports it. ``executor.judges`` starts it; ``core.checking``
says what it is given and what it answers.
"""
