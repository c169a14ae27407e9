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

import numpy as np

from bench.commands.sweep.migrate import unknown_factory, upgrade
from bench.commands.sweep.problems import SweptProblem
from bench.commands.sweep.reuse import (
    OTHER_RESULT,
    WEIGHTS_HASH,
    Candidate,
    Review,
    agree,
    by_version,
    review_row,
    witnesses,
)
from bench.commands.sweep.sources import code_digest
from bench.harness.jobs import Execution, Job, Outcome
from bench.output.files import write
from bench.output.schema import StoredRun, build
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
        return review_row(entries)

    def _review_of(self, job: Job) -> Review:
        if job.key not in self.reviews:
            self.reviews |= self.review([job])
        return self.reviews[job.key]

    def load(self, job: Job) -> Outcome | None:
        """Return the saved outcome of `job`, or None if there is none that can be reused."""
        run = self._review_of(job).run
        if run is None:
            return None
        return Outcome(job, _curve(run), run.diverged, run.sent, run.received)

    def save(self, job: Job, execution: Execution | Outcome) -> None:
        """Write the result of `job` atomically; raise OSError if that fails."""
        curve = execution.curve.as_dict()
        self._write(
            job, StoredRun({}, curve, execution.diverged, execution.sent, execution.received)
        )

    def _write(self, job: Job, run: StoredRun) -> None:
        review = self._review_of(job)
        review.run = replace(run, settings=review.settings, origin=review.origin)
        name = sha256(repr([review.settings, review.origin]).encode()).hexdigest()[:20]
        write(self.folder / f"{name}.json", asdict(review.run), indent=None)

    def in_doubt(self, row: Sequence[Job]) -> list[list[Candidate]]:
        """Return the groups of runs that could fill a gap in `row` if their witnesses repeat."""
        candidates = [(job, run) for job in row for run in self.reviews[job.key].in_doubt]
        candidates.sort(key=lambda candidate: self._order[str(candidate[1].settings)])
        groups = by_version(candidates)
        return [group for group in groups if not all(self.load(job) for job, _ in group)]

    def settle(self, group: Sequence[Candidate]) -> None:
        """Adopt or drop a `group` from `in_doubt`, once its witnesses have been repeated."""
        pairs = [(old, self.reviews[job.key].run) for job, old in witnesses(group)]
        holds = all(repeated and agree(old, repeated) for old, repeated in pairs)
        for job, run in group:
            review = self.reviews[job.key]
            review.is_confirmed |= holds
            if not holds:
                review.why_dropped = OTHER_RESULT
            elif review.run is None:
                self._write(job, run)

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
                if int(run.settings["rounds"]) in _curve(run)["clock"]:
                    runs.append(run)
                else:
                    self.damaged.add(path.name)
            except (OSError, ValueError, KeyError, ConfigurationError):
                self.damaged.add(path.name)
        return upgrade(runs)


def _key(settings: Mapping[str, str]) -> str:
    """Return the settings without what an edit of the code or the model may change."""
    kept = sorted(settings.keys() - {"code", "buckets"})
    return "\n".join(WEIGHTS_HASH.sub("", settings[name]) for name in kept)


def _lookup_keys(settings: Mapping[str, str]) -> list[str]:
    """Return the keys of the saved runs that a job with these settings may reuse."""
    return [_key(settings), _key({**settings, "factory": unknown_factory(settings)})]


def _curve(run: StoredRun) -> Curve:
    rows = np.array([run.curve[name] for name in COLUMNS], dtype=np.float64).T
    return Curve(tuple(map(tuple, rows.tolist())))
