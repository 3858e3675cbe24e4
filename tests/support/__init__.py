"""Fixtures, harnesses and programs that the tests of several folders share."""
