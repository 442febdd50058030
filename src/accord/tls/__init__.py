"""TLS between nodes: ``credentials`` holds a node's certificate files, and ``authority`` signs
certificates.
"""
