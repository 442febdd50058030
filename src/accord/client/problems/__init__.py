"""The SDK's side of problems and courses, including the package formats."""
