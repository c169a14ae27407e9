"""Finished simulations on disk, one file each; reuse.py decides which of them still hold.

A file is named by a hash of its run's settings and origin, so no run replaces a different one, and
several processes can share the folder.
"""

import json
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import asdict, replace
from hashlib import sha256
from pathlib import Path
from typing import cast
from uuid import uuid4

import numpy as np

from bench.compare.sweep.migrate import unknown_factory, upgrade
from bench.compare.sweep.problems import SweptProblem
from bench.compare.sweep.reuse import (
    OTHER_RESULT,
    WEIGHTS_HASH,
    Candidate,
    Review,
    agree,
    by_version,
    review_row,
    witnesses,
)
from bench.compare.sweep.sources import code_digest
from bench.harness.jobs import Job, Outcome
from bench.output.files import write
from bench.output.schema import Numbers, StoredRun, build
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.record import COLUMNS, Curve


class RunStore:
    """The runs in `folder` that today's code and these `plugins` would repeat."""

    def __init__(self, folder: Path, plugins: Sequence[Path] = ()) -> None:
        if folder.is_symlink():
            raise ConfigurationError(
                f"{folder} is a symbolic link, and new runs would change its target: replace it "
                "with a copy to reuse its runs, or remove it"
            )
        self.folder = folder.absolute()
        self.reviews: dict[Hashable, Review] = {}  # by the key of the job
        self.damaged: set[str] = set()  # names of files
        self._code = code_digest(plugins)
        self.new_lineage = uuid4().hex if plugins else ""
        self._saved: dict[str, list[StoredRun]] = {}
        self._order: dict[str, int] = {}  # in which runs were saved, by their settings
        for position, run in enumerate(self._read()):
            self._order[str(run.settings)] = position
            self._saved.setdefault(_key(run.settings), []).append(run)

    def review(self, row: Sequence[Job]) -> dict[Hashable, Review]:
        """Return the `reviews` for the jobs of one row; this simulates its first rounds."""
        entries = []
        for job in row:
            settings = self._settings(job)
            saved = [run for key in _lookup_keys(settings) for run in self._saved.get(key, [])]
            entries.append((job, settings, saved))
        return review_row(entries, self.new_lineage)

    def _review_of(self, job: Job) -> Review:
        if job.key not in self.reviews:
            self.reviews |= self.review([job])
        return self.reviews[job.key]

    def load(self, job: Job) -> Outcome | None:
        """Return the saved outcome of `job`, or None if there is none that can be reused."""
        run = self._review_of(job).run
        if run is None:
            return None
        return Outcome(job, _curve(run.curve), run.diverged, run.sent, run.received)

    def fine_curve(self, job: Job) -> Curve:
        """Return the fine curve of a finished job; see costs.py."""
        run = self.reviews[job.key].run
        assert run is not None
        return _curve(run.fine_curve)

    def add(self, job: Job, run: StoredRun) -> None:
        """Make `run` the result of `job`, without writing it."""
        self._review_of(job).run = run

    def save(self, job: Job) -> None:
        """Write the result of `job` atomically; raise OSError if that fails."""
        review = self.reviews[job.key]
        assert review.run is not None
        run = replace(review.run, settings=review.settings, origin=review.origin)
        name = sha256(repr([review.settings, review.origin]).encode()).hexdigest()[:20]
        write(self.folder / f"{name}.json", asdict(run), indent=None)

    def in_doubt(self, row: Sequence[Job]) -> list[list[Candidate]]:
        """Return the groups of runs that could fill a gap in `row` if their witnesses repeat."""
        candidates = [(job, run) for job in row for run in self.reviews[job.key].in_doubt]
        candidates.sort(key=lambda candidate: self._order[str(candidate[1].settings)])
        groups = by_version(candidates)
        return [group for group in groups if not all(self.load(job) for job, _ in group)]

    def settle(self, row: Sequence[Job], groups: Sequence[Sequence[Candidate]]) -> None:
        """Adopt or drop the `groups` in doubt of `row`, once their witnesses have been repeated."""
        verdicts = [self._holds(group) for group in groups]
        lineages: dict[str, bool] = {}  # whether all its groups hold
        for group, holds in zip(groups, verdicts, strict=True):
            if (origin := group[0][1].origin) and origin.lineage:
                lineages[origin.lineage] = holds and lineages.get(origin.lineage, True)
            for job, run in group:
                review = self.reviews[job.key]
                review.is_confirmed |= holds
                if not holds:
                    review.why_dropped = OTHER_RESULT
                elif review.run is None:
                    review.run = run

        # The row continues a confirmed lineage, so that resuming adds no copies of its runs.
        confirmed = next((lineage for lineage, holds in lineages.items() if holds), "")
        for job in row:
            review = self.reviews[job.key]
            if confirmed and review.origin.lineage:
                review.origin = replace(review.origin, lineage=confirmed)
            if review.run is not None:
                self.save(job)

    def _holds(self, group: Sequence[Candidate]) -> bool:
        pairs = [(old, self.reviews[job.key].run) for job, old in witnesses(group)]
        return all(repeated and agree(old, repeated) for old, repeated in pairs)

    def count_others(self) -> int:
        """Return how many runs in the folder have settings that this command does not list."""
        listed = {key for review in self.reviews.values() for key in _lookup_keys(review.settings)}
        return len({_key(run.settings) for run in self._read()} - listed)

    def _settings(self, job: Job) -> dict[str, str]:
        run = job.run
        problem = cast(SweptProblem, run.problem)
        settings = {
            "code": [self._code, problem.factory.metric],
            # the algorithm
            "variant": run.variant,
            "graph": run.variant.architecture.fingerprint(run.ranks),
            "buckets": [bucket.span.stop for bucket in run.plan.buckets],
            # the problem
            "factory": problem.factory.name,
            "problem": problem.name,
            "options": sorted(problem.options.items()),
            "workers": problem.workers,
            "seed": problem.seed,
            # the simulation
            "rounds": run.rounds,
            "every": run.eval_every,
            "stragglers": run.compute_seconds,
            "network": job.network,
        }
        return {name: str(value) for name, value in settings.items()}

    def _read(self) -> list[StoredRun]:
        """Return the runs in the folder, oldest first, and note the damaged ones."""
        runs = []
        files = sorted(filter(Path.is_file, self.folder.glob("*.json")))
        for path in sorted(files, key=lambda file: file.stat().st_mtime):
            try:
                run = build(StoredRun, json.loads(path.read_text("utf-8-sig")), str(path))
                _curve(run.fine_curve or run.curve)  # raises if it is damaged
                if int(run.settings["rounds"]) in _curve(run.curve)["clock"]:
                    runs.append(run)
                else:
                    self.damaged.add(path.name)
            except OSError, ValueError, KeyError, ConfigurationError:
                self.damaged.add(path.name)
        return upgrade(runs)


def _key(settings: Mapping[str, str]) -> str:
    """Return the settings without what an edit of the code or the model may change."""
    kept = sorted(settings.keys() - {"code", "buckets"})
    return "\n".join(WEIGHTS_HASH.sub("", settings[name]) for name in kept)


def _lookup_keys(settings: Mapping[str, str]) -> list[str]:
    """Return the keys of the saved runs that a job with these settings may reuse."""
    return [_key(settings), _key({**settings, "factory": unknown_factory(settings)})]


def _curve(columns: Mapping[str, Numbers]) -> Curve:
    rows = np.array([columns[name] for name in COLUMNS], dtype=np.float64).T
    return Curve(tuple(map(tuple, rows.tolist())))
