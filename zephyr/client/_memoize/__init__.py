"""`cached` and `get_or_set`: the keys of calls, and the fills that prevent stampedes. Start with `decorator`."""
