"""A bounded poll, for what real processes give no signal of: that of the product."""

from accord.apps.chaos.nodes import until

__all__ = ["until"]
