"""The exceptions of mpiddl."""


class MpiddlError(Exception):
    """Base class of all mpiddl exceptions."""


class ConfigurationError(MpiddlError):
    """The configuration is invalid; raised on all ranks before the first message, with a remedy."""


class BufferMismatch(MpiddlError, TypeError):
    """A buffer has the wrong shape, dtype, layout or device."""


class ProtocolError(MpiddlError):
    """A message or state violates the communication protocol: a bug in mpiddl, please report it."""


class CheckpointError(ConfigurationError):
    """A checkpoint cannot be written, is damaged or belongs to another run; raised on all ranks."""


class PeerFailed(MpiddlError):
    """Another rank left training with an exception."""


class Timeout(MpiddlError, TimeoutError):
    """No communication completed within the configured timeout."""


class Deadlock(MpiddlError):
    """Ranks wait for each other, in a simulation or in your own loop; names what each waits in."""


class Diverged(MpiddlError):
    """A worker encountered a non-finite value; `result` is the run's result until then, or None."""

    def __init__(self, message: str, result: object = None) -> None:
        super().__init__(message)
        self.result = result
