"""Problems and their versions: statements, test cases and who may see them."""
