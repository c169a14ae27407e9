"""The cells and sentences of the table of proved bounds, for the terminal and the report."""

from collections.abc import Sequence

from bench.bounds.record import BoundRecord
from bench.output.numbers import count

TERM_LABELS = {"rate": "rate", "noise_floor": "noise", "bias": "bias", "nonconvex": "nonconvex"}
LEGEND = {
    "rate": "the factor by which the squared distance from the optimum shrinks per round",
    "noise": "the squared distance that gradient noise leaves, per sigma²; measured to 3 %",
    "bias": "the squared distance that differences in the workers' data leave, per zeta²",
    "nonconvex": "the mean squared gradient on a cosine, with its own proof; others use quadratics",
    "bugs caught": "of those planted on purpose, such as short steps; no verdict depends on it",
}
SMALLEST_SHOWN = 1e-6  # a measured bias below it is what is left of the start


def setting_of(bound: BoundRecord) -> str:
    """Return what was trained for a table of bounds."""
    steps = f"{bound.steps} steps of size {bound.step_size:g}"
    workers = "MPI ranks" if bound.backend == "mpi" else "simulated workers"
    repeated = f"; MPI repeats the first {bound.mpi_steps}" if bound.mpi_steps else ""
    return f"{bound.workers} {workers}, {steps}{repeated}"


def introduction(bound: BoundRecord) -> list[str]:
    """Return the sentences above a table of bounds."""
    losses = f"{bound.L:g}-smooth, {bound.mu:g}-strongly convex losses"
    return [
        f"Bounds proved from each rule's code for all {losses}.",
        f"Measured on its worst loss: {setting_of(bound)}.",
    ]


def cells(bound: BoundRecord) -> list[str]:
    """Return the measured and the proved value of each term, and then the controls."""
    texts = []
    for name in TERM_LABELS:
        term = bound.terms.get(name)
        for value in (term.measured, term.proved) if term else (None, None):
            if value is None:
                texts.append("-")
            elif name == "rate":
                texts.append(f"{value:.5g}" if value >= 1 else f"{value:.5f}")
            else:
                texts.append("0" if value < SMALLEST_SHOWN else f"{value:#.3g}")
    caught = sum(bound.controls.values())
    return [*texts, f"{caught} of {len(bound.controls)}" if bound.controls else "-"]


def omissions(bounds: Sequence[BoundRecord]) -> list[str]:
    """Return a sentence for each rule whose row has dashes."""
    names = [bound.rule for bound in bounds if set(bound.terms) == {"noise_floor"}]
    return [f"{name} mixes its parameters, so one run tests only the noise." for name in names]


def conclusions(bounds: Sequence[BoundRecord]) -> list[str]:
    """Return sentences on how tight the bounds are, and which planted bugs they catch."""
    decays = []
    floors = []
    for bound in bounds:
        for name, term in bound.terms.items():
            if bound.verdict != "HOLDS" or not term.measured or not term.proved:
                continue
            if name == "rate":
                # The decay per round is 1 - rate.
                decays.append((1 - term.measured) / (1 - term.proved) - 1)
            elif name != "nonconvex":
                floors.append(term.proved / term.measured)

    sentences = []
    if decays and floors:
        sentences.append(
            f"Decay per round is within {100 * max(decays):.2f} % of the proof; "
            f"proved floors are {min(floors):.2f} to {max(floors):.2f} times those measured."
        )
    sentences += omissions(bounds)
    for control in dict.fromkeys(name for bound in bounds for name in bound.controls):
        results = [bound.controls[control] for bound in bounds if control in bound.controls]
        sentences.append(f"Caught for {sum(results)} of {count(len(results), 'rule')}: {control}.")
    return sentences
