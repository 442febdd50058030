"""The judge: a program that runs in a box, and tells whether an output has the right form or answer.

Users' patterns and schemas are interpreted here and nowhere else. The judge runs under whatever Python
the box has (3.8 or later), without its site packages. So of the rest of accord it imports only
``core.grading.diff`` and ``core.grading.compare``, and nobody imports it. ``executor.run.checker_runner``
starts it; ``core.grading.checks`` says what it is given and what it answers.
"""
