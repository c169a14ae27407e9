"""The error that the commands of `theory` report in one line."""


class InputError(ValueError):
    """A question cannot be answered as asked; the message gives the cause and the remedy."""
