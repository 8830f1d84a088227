"""Histories of runs, and the checkers that judge them."""
