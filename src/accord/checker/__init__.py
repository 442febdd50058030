"""The built-in checker, which checks an output's format or compares it with the expected output.

Users' patterns and schemas are evaluated only here. It runs under the sandbox's Python (3.8 or later)
without site packages, so it imports only ``diff``, ``compare`` and ``text_files`` from
``core.grading``, and nothing imports it. ``executor.run.checker_runner`` starts it; ``core.grading.checks``
defines its input and output.
"""
