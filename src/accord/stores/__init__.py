"""Storage for tasks, blobs and the judicator registry: SQLite and files, or MongoDB and etcd."""
