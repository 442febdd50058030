"""LTI 1.3: launches from a learning management system (LMS), its class list, and grades sent back to it."""
