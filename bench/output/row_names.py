"""The methods that files know by another name than readers do."""

STORED_NAMES = {"SSP": "SSP, one server", "ASP": "ASP, one server"}
_ROWS = {stored: row for row, stored in STORED_NAMES.items()}
_ROWS |= {"Asynchronous servers": "ASP", "Matrices of rank 2": "PowerSGD"}  # in fastest.json
# In the picture of the bounds: no saving, compression, local steps and asynchrony.
PICTURED_ROWS = ("Synchronous SGD", "Quantization", "Local SGD", "SSP")


def stored_name(row: str) -> str:
    """Return the name under which files hold a row."""
    return STORED_NAMES.get(row, row)


def row_name(stored: str) -> str:
    """Return the name under which a stored row is shown."""
    return _ROWS.get(stored, stored)
