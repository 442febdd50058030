"""BOINC's scheduler: takes the results that executors report and assigns them replicas."""
