"""The `doctor` command: check an installation or a job, and give a remedy for each fault.

probe.py collects facts about the ranks, checks.py judges them, and command.py prints the findings.
messages.py tries direct messages between GPUs.
"""
