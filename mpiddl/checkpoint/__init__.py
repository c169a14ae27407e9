"""Checkpoints: all training state of all ranks, written atomically and without pickle.

Reading order: state.py turns objects into JSON and arrays, folder.py stores them, and collective.py
saves and loads on all ranks. signals.py turns termination signals into a request to save.
`mpiddl.runtime.coordinator` first brings the ranks to a point at which no message is in flight.
"""
