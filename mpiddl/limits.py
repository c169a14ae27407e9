"""Size limits. They turn a mistyped number into an error before it exhausts the memory."""

from mpiddl.errors import ConfigurationError

MAX_WORKERS = 1 << 20
MAX_SIMULATED_RANKS = 4096  # one process holds the state of all of them
MAX_GRAPH_RANKS = 4096  # mixing matrices are dense
MAX_ROUNDS = 10**9
MAX_LAYERS = 100_000
MAX_BUCKETS = 1_000_000


def require_at_most(count: int, limit: int, unit: str, remedy: str = "use fewer") -> None:
    """Raise ConfigurationError if `count` exceeds `limit`; `unit` is a plural such as "layers"."""
    if count > limit:
        raise ConfigurationError(f"{count:,} {unit} exceed the limit of {limit:,}: {remedy}")
