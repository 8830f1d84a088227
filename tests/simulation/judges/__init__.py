"""The simulator, the explorer and the judges themselves: faults are realistic, and deliberate bugs are found."""
