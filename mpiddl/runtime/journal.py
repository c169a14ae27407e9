"""Tables that grow during a run, saved so that each checkpoint writes only what is new.

A save appends one JSON record to the snapshot file: the new entries of each table, and the location
of the previous record. The checkpoint holds the location of the last. Nothing is overwritten, so an
interrupted save leaves earlier checkpoints valid.
"""

import json
from typing import Any, TypeAlias

import numpy as np

from mpiddl.runtime.snapshots import Snapshots

# By name: lists that only grow, and dicts whose values are replaced but never modified.
Tables: TypeAlias = dict[str, Any]


class Journal:
    """The saved tables of one rank, in the file of `snapshots`."""

    def __init__(self, snapshots: Snapshots) -> None:
        self.snapshots = snapshots
        self.resume(None, {})

    def resume(self, location: dict[str, Any] | None, tables: Tables) -> None:
        """Continue after the record at `location`, up to which `tables` are saved."""
        self._last = location
        self._lengths = {name: len(table) for name, table in tables.items()}
        self._dicts = {name: dict(one) for name, one in tables.items() if isinstance(one, dict)}

    def append(self, tables: Tables) -> dict[str, Any]:
        """Write the changes since the last call durably, and return the record's location."""
        lists, dicts = {}, {}
        for name, table in tables.items():
            if isinstance(table, dict):
                saved = self._dicts.get(name, {})
                dicts[name] = [(key, one) for key, one in table.items() if saved.get(key) != one]
            else:
                lists[name] = table[self._lengths.get(name, 0) :]
        text = json.dumps({"previous": self._last, "lists": lists, "dicts": dicts}, default=int)
        location = self.snapshots.commit(np.frombuffer(text.encode(), np.uint8))
        self.resume(location, tables)
        return location

    def read(self, location: dict[str, Any] | None) -> Tables:
        """Return the tables up to the record at `location`; CheckpointError if one is damaged."""
        records, tables = [], Tables()
        while location is not None:
            records.append(json.loads(self.snapshots.read(location).tobytes()))
            location = records[-1]["previous"]
        for record in reversed(records):
            for name, rows in record["lists"].items():
                tables.setdefault(name, []).extend(rows)
            for name, items in record["dicts"].items():
                tables.setdefault(name, {}).update(items)
        return tables
