"""Redis pub/sub across the cluster. Start with `hub`, which explains the design.

outbox, inbox           send and receive the streams of messages
subscribers, patterns   this node's subscriptions
deliveries              fan-out to local subscribers
loss_detector           disconnects subscribers that may have missed a message
subscriber_counts       the queries of `PUBSUB`
shutdown                graceful shutdown
peers                   the peer list, majorities and timeouts
"""
