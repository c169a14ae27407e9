"""QSGD with Elias coding: small levels, which dominate for large b, take fewer bits.

Source  Alistarh, Grubic, Li, Tomioka & Vojnovic, "QSGD: communication-efficient SGD via gradient
        quantization and encoding", NeurIPS 2017, section 3.  arXiv:1610.02132;  Elias, "Universal
        codeword sets and representations of the integers", IEEE Trans. Inf. Theory 1975 (gamma)
Paper   an integer n >= 1 is coded as floor(log2 n) zeros followed by its binary digits
Notation
        l: the signed level
        n: `number` = 2 |l|, plus 1 if l <= 0
Cost    data-dependent: the norms, plus 1 bit for level 0, 3 bits for |l| = 1, 5 bits for |l| <= 3,
        and so on. With `sparse`: the norms, the code of n - 1 for each nonzero level, their
        indices and a 4-byte count. The fixed-width packing of qsgd is used if it is shorter
Quality that of qsgd, which decodes to the same values
Differs from the paper: levels are gamma-coded, and `sparse` codes their indices as top-k does; the
paper omega-codes the nonzero levels and their gaps. All unary prefixes, each with its closing 1,
precede all remaining bits, so that decoding can be vectorized.
"""

from dataclasses import dataclass, field
from typing import ClassVar

from mpiddl.arrays import Array, namespace, on_host
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.coding import index_nbytes, pack, read_indices, unpack, write_indices
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.sparse import COUNT_BYTES, append_count, read_count
from mpiddl.system.validation import check_flag

MAX_SUFFIX_BITS = 16  # maximum number of bits after the leading 1
ZERO_LEVEL = 1  # the number n of the level 0


@compressors.register("elias")
@dataclass(frozen=True)
class Elias(QSGD):
    """QSGD with variable-length level codes. See `QSGD` for its options.

    With `sparse`, only the nonzero levels are sent, which can take far less than a bit per entry.
    """

    sparse: bool = field(default=False, kw_only=True)

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False
    _decodes_by_blocks = False  # its codes have no fixed positions

    def __post_init__(self) -> None:
        super().__post_init__()
        check_flag(self.sparse, "elias", "sparse")

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the norms and levels of `v` (b,), using the gamma code if it is shorter."""
        used = super().encode(v, payload, key)
        packed = self.wire_format(v.size, v.dtype).views(payload).packed
        level = unpack(packed, self.bits, v.size).astype("int32") - self.levels
        number = 2 * abs(level) + (level <= 0)
        code = _sparse_encode(number) if self.sparse else _gamma_encode(number)
        if code.size < packed.size:
            packed[: code.size] = code
            used += code.size - packed.size
        return used

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Undo the gamma code and decode the QSGD payload into `out` (b,)."""
        wire = self.wire_format(out.size, out.dtype)
        if payload.size < wire.nbytes:
            expanded = namespace(out).zeros(wire.nbytes, "uint8")
            fields = wire.views(expanded)
            start = fields.norm.nbytes
            expanded[:start] = payload[:start]
            decode = _sparse_decode if self.sparse else _gamma_decode
            number = decode(payload[start:], out.size)
            level = (number >> 1) * (1 - 2 * (number & 1)) + self.levels
            pack(level.astype("uint16" if self.bits > 8 else "uint8"), self.bits, fields.packed)
            payload = expanded
        super().decode(payload, out, key)


def _sparse_encode(number: Array) -> Array:
    """Return the gamma code of the nonzero levels in `number` (b,), their indices and count."""
    xp = namespace(number)
    indices = xp.flatnonzero(number != ZERO_LEVEL)
    levels = _gamma_encode(number[indices] - ZERO_LEVEL)
    end = levels.size + index_nbytes(number.size, indices.size)

    code = xp.empty(end + COUNT_BYTES, "uint8")
    code[: levels.size] = levels
    write_indices(indices, number.size, code[levels.size :])
    append_count(code, end, indices.size)
    return code


def _sparse_decode(code: Array, b: int) -> Array:
    """Decode the `b` integers that `_sparse_encode` wrote to `code`, uint8."""
    number = namespace(code).full(b, ZERO_LEVEL, "int64")
    if count := read_count(code):
        start = code.size - COUNT_BYTES - index_nbytes(b, count)
        indices = read_indices(code[start:-COUNT_BYTES], b, count)
        number[indices] = _gamma_decode(code[:start], count) + ZERO_LEVEL
    return number


def _gamma_encode(number: Array) -> Array:
    """Return the gamma code of the positive integers `number` (b,), as bytes."""
    xp = namespace(number)
    if not number.size:
        return xp.zeros(0, "uint8")

    zeros = xp.frexp(number.astype("float32"))[1] - 1
    prefix_ends = xp.cumsum(zeros + 1)
    suffix_ends = xp.cumsum(zeros)
    ends = prefix_ends[-1] + suffix_ends

    bits = xp.zeros(int(on_host(ends[-1:])[0]), "uint8")
    bits[prefix_ends - 1] = 1
    for bit in range(MAX_SUFFIX_BITS):
        active = xp.flatnonzero(zeros > bit)
        if not active.size:
            break
        bits[ends[active] - 1 - bit] = number[active] >> bit & 1
    return xp.packbits(bits)


def _gamma_decode(code: Array, b: int) -> Array:
    """Decode `b` integers from the gamma code `code`, uint8."""
    xp = namespace(code)
    bits = xp.unpackbits(code)
    leading_ones = xp.flatnonzero(bits)[:b]
    zeros = xp.diff(leading_ones, prepend=-1) - 1
    ends = leading_ones[-1] + 1 + xp.cumsum(zeros)

    number = xp.ones(b, "int64")
    for bit in range(MAX_SUFFIX_BITS):
        active = xp.flatnonzero(zeros > bit)
        if not active.size:
            break
        start = ends[active] - zeros[active]
        number[active] = 2 * number[active] + bits[start + bit]
    return number
