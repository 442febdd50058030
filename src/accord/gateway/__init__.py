"""The gateway: the HTTP API and the website. Both translate requests into judicator calls."""
