"""The API of E2B. Only this package knows its vocabulary."""
