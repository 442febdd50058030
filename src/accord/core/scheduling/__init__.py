"""Which executor gets which replica: matching, fair shares and reputation."""
