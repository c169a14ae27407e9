"""The built-in compressors, and a typical setting of each."""

from mpiddl.compression import compressors

TYPICAL = {  # settings for compressors whose defaults do not compress
    "after": "after:10*sign",
    "clip": "clip*terngrad",
    "each": "each*sign",
    "threshold": "threshold:2.6",  # keeps 1% of standard normal entries
}


def builtin_names() -> list[str]:
    """Return the names of the built-in compressors, excluding examples."""
    return [name for name in compressors if compressors.package in compressors[name].__module__]


def typical_specs() -> list[str]:
    """Return a typical specification of each built-in compressor."""
    return [TYPICAL.get(name, name) for name in builtin_names()]
