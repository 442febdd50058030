"""Cluster storage: MongoDB for the store and GridFS for blobs."""
