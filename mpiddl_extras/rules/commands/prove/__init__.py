"""The command `theory prove`. `mpiddl_extras.rules.runs.prove` does its work."""
