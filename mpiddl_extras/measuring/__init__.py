"""Time a machine, its links, the library and its peers."""
