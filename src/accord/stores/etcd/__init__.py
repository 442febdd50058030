"""The etcd client, and the judicator registry and leader election built on it."""
