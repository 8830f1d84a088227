"""The types of values: the commands of each, and the packed and the large form of collections."""
