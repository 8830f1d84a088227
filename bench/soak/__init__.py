"""`make soak`: full nodes under a real memory limit, with shifting traffic and a kill each minute."""
