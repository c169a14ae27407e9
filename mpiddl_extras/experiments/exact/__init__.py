"""The exact moments with which some experiments compare their runs."""
