"""The interface to the operating system: the launcher, memory, files and installed packages.

launcher, startup    ranks, messages and exit codes; what is decided before MPI_Init
child_processes      what the workers of a data loader need before they run
commands             how a command ends after Ctrl-C or an error of the operating system
host_memory, malloc  a host's free memory; the tuning of glibc's malloc
caching              a cache that is limited by memory
inputs, validation   reading users' files; checking what they have typed
saving, symlinks     writing files whole; links among them
locks                keeping a second job out of a folder
packages, extras     finding the project's other packages; the table of what the extras add
lazy, signatures     submodules that load on first use; parameters without their annotations
traits               the attributes that only some components have, with their defaults
"""
