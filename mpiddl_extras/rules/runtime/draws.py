"""Which compressions of a run use the same random numbers on all workers.

A server compresses a mean once, whereas workers compress their own vectors independently. The
trace tells the two apart by where a vector comes from (`program.private_values`). Proofs and
predictions rest on that decision, so a run follows it too, also where the workers' own vectors
happen to be equal: with equal data and exact gradients, or after gossip on a complete graph.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from mpiddl_extras.rules.runtime.program import Round
from mpiddl_extras.rules.runtime.recording import MAX_DELAY, NotTraceable
from mpiddl_extras.rules.runtime.state import StateUsage
from mpiddl_extras.rules.runtime.tracing import Rule


class SharedDraws:
    """The trace of one run. It is made only as far as the run asks, which most runs never do."""

    def __init__(self, rule: Rule, n: int, lr: float) -> None:
        usage = StateUsage()  # of its own, so that tracing never restarts the run
        # Who shares a draw does not depend on whether the compressor can be predicted.
        own_rule = replace(rule, compressor=str, usage=usage, max_delay=MAX_DELAY)
        self._rounds: Iterator[Round] = own_rule.rounds(n, lr)
        self._number = -1
        self._branches: Round = ()

    def is_shared(self, round_number: int, coins: Sequence[bool], index: int) -> bool:
        """Return whether one draw serves a compression at which all workers pass equal vectors.

        It is the compression `index` of its round, whose coins have shown `coins` so far. Without
        a trace nothing is proved or predicted, and equal vectors are taken for a server's.
        """
        for branch in self._round(round_number):
            compressions = list(branch.program.channels)
            if branch.coins[: len(coins)] == tuple(coins) and index < len(compressions):
                return branch.program.counts[compressions[index]] == 1
        return True

    def _round(self, number: int) -> Round:
        while self._number < number:
            self._number += 1
            try:
                self._branches = next(self._rounds)
            except NotTraceable, StopIteration:
                self._branches = ()
        return self._branches
