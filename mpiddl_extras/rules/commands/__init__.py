"""The commands that take a rule."""
