"""Commands that submit work and read results, over the HTTP API."""
