"""The parts of ``job_table.JobTable``, which is the only module that may use them.

``state`` knows which jobs exist, and ``dispatcher`` gives them to slots. ``upload_queue`` decides whose
outputs are uploaded. ``reporter`` decides when to report, and ``outbox`` what a report delivers.

None of them is thread-safe, and none waits: the table calls them while it holds its lock.
"""
