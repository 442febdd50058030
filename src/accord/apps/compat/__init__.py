"""Compatible APIs for clients of other code execution services, one module per API.

Each translates requests into ordinary tasks and their results into responses, so queueing, sandboxing and
retries work as for any task. ``common`` has the shared code. They are enabled in the gateway's settings.
"""
