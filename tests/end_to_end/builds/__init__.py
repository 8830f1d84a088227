"""The compiled build beside the source, and systems that lack Lua or the features of Linux."""
