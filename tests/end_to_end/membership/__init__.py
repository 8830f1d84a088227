"""How nodes find their cluster and agree on its members, and how data follows the ring."""
