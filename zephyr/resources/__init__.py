"""What all parts of a node share: its memory for buffers, and its time for long work."""
