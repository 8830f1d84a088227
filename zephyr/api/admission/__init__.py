"""Admission control and load shedding. Start with `controller`.

controller     the limits that a request passes, in order, and `Caller`, the state of one client
queues         the admission gates, and the CoDel-style rule by which every queue sheds load
memory_queue   waiting for memory, and resolving deadlocks between large requests
reservation    the memory that one client holds for its responses
"""
