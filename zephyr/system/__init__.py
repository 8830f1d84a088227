"""The operating system: addresses, DNS, clocks, signals, cgroups and child processes."""
