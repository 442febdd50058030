"""The reverse proxy that accepts the gateway's connections if ``GatewaySettings.uses_proxy``.

It does what uWSGI cannot: it terminates TLS, keeps connections open between requests, stops without
failing a request, and retries the requests of training jobs while the gateway restarts.
"""
