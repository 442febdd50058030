"""Reads users' files: text, tables, programs and directories of test cases."""
