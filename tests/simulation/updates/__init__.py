"""Updates and their Paxos rounds: rivals, takeovers, deadlines, renames and atomic groups."""
