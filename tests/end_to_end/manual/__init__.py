"""The examples of the manual run, and print what their pages show."""
