"""Lets test code call a submitted program's functions while each runs in a sandbox of its own.

In an isolated test, the program sees only the requests that the test makes, with their arguments, and
affects the test only through the data in its replies.

- Both sides use ``values`` and ``scientific``, which say what data is, and ``codec``, which sends it.
- ``program`` and ``loader`` run beside the untrusted program. The isolation holds even if the
  program tampers with them.
- ``connection`` sends the test's requests, ``handles`` stand for the program's objects, and ``names``
  gives the test its entry points.
- ``tester`` runs a test and reports, with ``script`` to explain a failure and ``watch`` to notice what
  cannot cross the boundary. In a test without isolation, ``endings`` tells who has exited or skipped.
- ``resident`` runs several isolated tests in one process, if ``allowlist`` shows that to be safe.
- ``collection`` finds the test functions and classes in the ``outline`` of a test, and ``suite`` runs them.
  ``parts`` runs one of them alone, for partial credit.

In a sandbox this is a top-level package, so its imports are relative. It must run on Python 3.8, and avoids
modules that are slow to import, such as ``typing``, ``ast`` and ``pathlib``.
"""
