"""Problems that a Gradescope autograder grades: storing them, submitting to them, and their reports.

``authoring/packages/gradescope.py`` reads the zip, ``authoring/gradescope.py`` builds its image, and
``accord.executor.run.autograder`` runs it.
"""
