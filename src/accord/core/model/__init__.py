"""The values that all other packages share: specs, tasks, replicas, results and errors."""
