"""What tests share: plugins of pytest, ways to wait, and a package of helpers for each subject.

PYTEST_DONT_REWRITE: conftest.py imports this package before it has the assertions of its modules rewritten.
"""
