"""The commands that the Helm chart runs in its pods."""
