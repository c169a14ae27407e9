"""Compressors and NumPy calls that several files of tests try on a device."""

import numpy as np

from mpiddl.compression import compressors

COMPRESSORS = [
    *(name for name in compressors if not name.startswith("my_")),
    *("factors:1", "atomo:1", "topk:0.3*int8", "threshold:0.5*sign", "budget:0.1*qsgd:1"),
    *("each*sign", "each*int8:5", "each*topk:0.3*terngrad", "after:0*adacomp:5"),
    *("elias:1,sparse=yes", "terngrad:bucket=7"),
]

NUMPY_ONLY = {
    "where=": lambda xp, x: xp.add(x, x, out=x, where=x > 0),
    "take(mode=)": lambda xp, x: xp.take(x, x, mode="clip"),
    "unpackbits(count=)": lambda xp, x: xp.unpackbits(x, count=3),
    "packbits(axis=)": lambda xp, x: xp.packbits(x, axis=0),
    "sort(kind=)": lambda xp, x: xp.sort(x, kind="quicksort"),
    "max(initial=)": lambda xp, x: x.max(initial=0),
    "array + list": lambda xp, x: x + [1, 2],
    "array + host array": lambda xp, x: x + np.ones(2),
    "sum(list)": lambda xp, x: xp.sum([x, x]),
    "insert": lambda xp, x: xp.insert(x, 0, 1),
    "writeable": lambda xp, x: x.flags.writeable,
}
