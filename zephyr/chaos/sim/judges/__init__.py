"""What observes a run: the recorded history, and the checks of durability, of `/debug` and of the alerts."""
