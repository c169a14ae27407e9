"""The path under which the manual imports `ask`."""
