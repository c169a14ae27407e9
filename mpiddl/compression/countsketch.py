"""Sketched SGD: find heavy hitters in the sum of count sketches, then send them exactly.

Source  Ivkin, Rothchild, Ullah, Braverman, Stoica & Arora, "Communication-efficient distributed SGD
        with sketching", NeurIPS 2019.  arXiv:1903.04488;  Charikar, Chen & Farach-Colton, "Finding
        frequent items in data streams", ICALP 2002
Paper   S_rc = sum of s_r(j) v_j over all j with h_r(j) = c;   v_j is about the median of
        s_r(j) S_r,h_r(j) over r;   I = the k largest of these, of mean_i S(v_i);
        C(v_i)_j = v_ij if j is in I, else 0
Notation
        S: `counters` (rows, c), c = columns k
        h_r, s_r: the counter index and the sign in row r, from `_hash_slices`
        I: `chosen`
Cost    two all-reduces, of rows columns k entries and of k: less than b where ratio is small
Quality each row estimates an entry of the mean with RMS error at most |mean| / sqrt(c), so heavy
        hitters are found; there is no bound for vectors without heavy hitters
Differs from the paper: h_r is a random cyclic shift of each block of c entries and s_r is one sign
per block, which gives the same collision probability 1 / c without hashing. The channel keeps the
residual as a dense vector, not as a sketch.

The estimates hold for a vector that is independent of the hashes. With fixed hashes the residual is
not: it collects the very entries that they hide. So each message has new hashes, and exactly k
entries are requested. The authors' code keeps its hashes, and requests a multiple of k candidates.
"""

from collections.abc import Generator, Iterator
from dataclasses import dataclass

from mpiddl.arrays import Array, ceil_div, namespace
from mpiddl.compression import ChannelState, MessageKey, compressors
from mpiddl.compression.joint import GlobalSparsifier, GlobalSparsifierState
from mpiddl.compression.sparse import nan_unless_finite, topk_indices
from mpiddl.errors import ConfigurationError


@compressors.register("countsketch")
@dataclass(frozen=True)
class CountSketch(GlobalSparsifier):
    """Send the top-k entries estimated from a count sketch of the mean.

    The median is taken over an odd number of `rows`, each with `columns` counters per entry sent.
    """

    rows: int = 3
    columns: int = 4

    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = True

    def __post_init__(self) -> None:
        super().__post_init__()
        valid = type(self.rows) is type(self.columns) is int and self.rows > 0 < self.columns
        if not valid or self.rows % 2 == 0:
            raise ConfigurationError(
                "countsketch requires an odd number of rows and at least 1 column, got "
                f"{self.rows!r} and {self.columns!r}: use countsketch:{self.ratio},rows=3"
            )

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(GlobalSparsifierState):
    def __init__(self, compressor: CountSketch, like: Array, key: MessageKey) -> None:
        super().__init__(compressor, like, key)
        self.rows = compressor.rows
        self.columns = max(compressor.columns * self.k, 1)
        self._draw_hashes(like.size, key)

    def _draw_hashes(self, b: int, key: MessageKey) -> None:
        blocks = ceil_div(b, self.columns)
        rng = key.shared_rng()
        self.shifts = rng.integers(self.columns, size=(self.rows, blocks)).tolist()
        self.signs = rng.choice([-1.0, 1.0], size=(self.rows, blocks)).tolist()

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        """Average the sketches, then the entries with the largest estimates."""
        xp = namespace(v)
        b = v.size
        self._draw_hashes(b, self._next_key(self.key.sender))

        counters = xp.zeros((self.rows, self.columns), v.dtype)
        for row, entries, indices, sign in self._hash_slices(b):
            counters[row, indices] += sign * v[entries]
        counters = (yield counters.reshape(-1)).reshape(self.rows, -1)

        estimates = xp.empty((self.rows, b), v.dtype)
        for row, entries, indices, sign in self._hash_slices(b):
            estimates[row, entries] = sign * counters[row, indices]
        chosen = topk_indices(_median(estimates), self.k)

        values = v[chosen]
        self.record_sent(chosen, values)
        mean = yield values + nan_unless_finite(v)
        return self.scatter(chosen, mean)

    def _hash_slices(self, b: int) -> Iterator[tuple[int, slice, slice, float]]:
        """Yield (row, slice of the `b` entries, slice of the counters, sign)."""
        for row, (shifts, signs) in enumerate(zip(self.shifts, self.signs, strict=True)):
            for block, (shift, sign) in enumerate(zip(shifts, signs, strict=True)):
                start = block * self.columns
                wrap = start + self.columns - shift
                end = min(b, start + self.columns)
                for first, last, index in ((start, min(wrap, end), shift), (wrap, end, 0)):
                    if first < last:
                        yield row, slice(first, last), slice(index, index + last - first), sign


def _median(rows: Array) -> Array:
    """Return the column medians of `rows` (r, b), r odd, by a partial bubble sort in place."""
    xp = namespace(rows)
    middle = len(rows) // 2
    for end in range(len(rows) - 1, middle - 1, -1):
        for row in range(end):
            low = rows[row]
            high = rows[row + 1]
            larger = xp.maximum(low, high)
            xp.minimum(low, high, out=low)
            high[...] = larger
    return rows[middle]
