"""A bounded poll, for what real processes give no signal of: that of the product."""

from accord.clock import until

__all__ = ["until"]
