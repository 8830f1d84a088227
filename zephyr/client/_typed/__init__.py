"""`cached(typed=True)`: stores a result by its return annotation, if that loses nothing. Start with `serializer`."""
