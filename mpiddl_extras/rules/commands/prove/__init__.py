"""The command `theory prove`. `mpiddl_extras.rules.runs.prove` does its work.

command.py is the sequence, heartbeat.py shows its progress, and migrate.py reads the certificates
of earlier releases.
"""
