"""What an executor keeps between tasks: inputs, environments and compiled programs."""
