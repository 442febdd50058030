"""Compatible APIs for clients of other code execution services, one module or package per API.

Each translates requests into ordinary tasks and their results into responses, so queueing, sandboxing and
retries work as for any task. ``common`` and ``runner`` have the shared code, and ``scripts`` the programs
that run in sandboxes. The APIs are enabled in the gateway's settings.
"""
