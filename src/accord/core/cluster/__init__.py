"""Decisions about cluster membership: etcd, the replica set, node identity and join tokens."""
