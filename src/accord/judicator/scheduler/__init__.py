"""The scheduler proper, modeled on BOINC's: stores the results that executors report, and assigns
them new work.
"""
