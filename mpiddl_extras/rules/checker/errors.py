"""Why there is no proof. Neither error says that the rule diverges."""


class NoProofError(Exception):
    """The rule is outside the method, or the search found nothing. The message is one line."""


class RejectedError(Exception):
    """A certificate does not prove what it claims."""
