"""The reference pages that a program makes, each from its one source in the code."""
