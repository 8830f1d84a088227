"""Lua scripts: the interpreter, its libraries, and the classifier that decides where a script runs."""
