"""Thrift RPC between judicators, executors and gateways."""
