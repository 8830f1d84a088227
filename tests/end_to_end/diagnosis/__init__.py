"""What `/debug` and the admin endpoints tell an operator."""
