"""The interface to the operating system: the launcher, memory, files and installed packages."""
