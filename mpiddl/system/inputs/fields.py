"""Match the column names or keys in a file with the fields that a reader knows."""

import json
import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from mpiddl.system.inputs.errors import UNDECODED, check_size, file_error, quoted, quoted_list

MAX_JSON_VALUES = 5_000_000  # an empty object takes 3 bytes in a file and 72 in memory
TIME_UNITS = {  # in seconds
    **dict.fromkeys(("seconds", "s", "sec", "secs"), 1.0),
    **dict.fromkeys(("ms", "msec", "milliseconds"), 1e-3),
    **dict.fromkeys(("us", "\u03bcs", "usec", "microseconds"), 1e-6),
    **dict.fromkeys(("ns", "nanoseconds"), 1e-9),
}


def field_key(name: str) -> str:
    """Return the letters and digits of a name in lower case: ``Time (ms)`` gives ``timems``."""
    text = unicodedata.normalize("NFKC", name).casefold()
    return re.sub(r"[\W_]", "", text.replace("/", "per").replace("%", "percent"))


def match_fields(
    path: Path, line: int | None, names: Sequence[str], fields: Mapping[str, Collection[str]]
) -> dict[str, int]:
    """Return the position in `names` of each field that occurs.

    `fields` gives the synonyms of each field as `field_key` writes them. A field's own name takes
    precedence over them; two names of equal rank for one field raise ConfigurationError.
    """
    keys = [field_key(name) for name in names]
    positions = {}
    for field, synonyms in fields.items():
        found = [j for j, key in enumerate(keys) if key == field_key(field)]
        found = found or [j for j, key in enumerate(keys) if key in synonyms]

        if len(found) > 1:
            cause = f"{field} is given more than once: {quoted_list([names[j] for j in found])}"
            raise file_error(path, line, cause, "Keep one of them")
        if found:
            positions[field] = found[0]
    return positions


def with_valid_escapes(text: str) -> str:
    r"""Double the backslash of each undecoded byte, since JSON and TOML lack ``\xe9``."""
    return re.sub(rf"{UNDECODED.pattern}(?<!\\.{{4}})", r"\\\g<0>", text)


def parse_json(path: Path, text: str) -> Any:
    """Parse JSON with comment lines; ConfigurationError if malformed or a key has two values."""
    check_size(path, sum(map(text.count, ",[{")), MAX_JSON_VALUES, "JSON values")

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        found = dict(pairs)
        if len(found) < len(pairs) and any(found[key] != value for key, value in pairs):
            key = Counter(key for key, _ in pairs).most_common(1)[0][0]
            raise file_error(path, None, f"the key {quoted(key)} occurs twice", "Remove one")
        return found

    text = re.sub(r"(?m)^[ \t]*(#|//|```).*", "", text)
    try:
        return json.loads(with_valid_escapes(text), object_pairs_hook=unique)
    except (ValueError, RecursionError) as error:
        cause = f"the JSON cannot be read ({getattr(error, 'msg', error)})"
        raise file_error(path, getattr(error, "lineno", None), cause, "Correct it") from error
