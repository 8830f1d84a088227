"""How a command runs, from its place in a pipeline or a transaction to its reply and its metrics.

pipeline       takes the commands of a connection in order; `transactions` takes those of an EXEC
plan           says for both what a command has to do
window         runs plans that may overlap, each as soon as its key is free
execution      runs plans together, as one block for each key
replies        encodes and counts what has ended
"""
