"""How a command runs, from its place in a pipeline or a transaction to its reply and its metrics.

pipeline     takes the commands of a connection in order; `transactions` takes those of an EXEC
plan         says for both what a command has to do
_gathering   makes one block for each key of a transaction, or of a command on several keys
window       runs all blocks, each as soon as its key is free
replies      encodes and counts what has ended
"""
