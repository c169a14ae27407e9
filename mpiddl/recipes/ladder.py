"""The ladder of `launch --variant auto` and `advise`: its rungs, from the mildest.

`dense`, `int8` and `powersgd` average gradients, so all workers hold the same model at every step.
The sparse rungs take local steps, and are chosen only on request. They build on SparseLoCo:

Source  Sarfi, Therien, Lidin & Belilovsky, "Communication efficient LLM pre-training with
        SparseLoCo", 2025.  arXiv:2508.15706
Paper   D_i = x - x_i after H local steps of AdamW;   e_i <- beta e_i + D_i;
        c_i = Q(top-k(e_i));   e_i <- e_i - c_i;   x <- x - alpha mean_i c_i
Differs from the paper: Q keeps the signs and one scale instead of two bits, and top-k selects in
each bucket instead of in small chunks. The periods are shorter and the densities higher than its
1 to 3 %. With `reduce=scatter`, the mean is compressed again. The `sparse_loco` rungs fix alpha,
and `auto` passes them over. The `adaptive_loco` rungs are our own combination, and not published:
they take alpha from the messages by an altered step of FedExP (optim/adaptive.py).
"""

from typing import NamedTuple

from mpiddl.recipes import recipes
from mpiddl.variant import Variant


class Rung(NamedTuple):
    """A variant with its outer optimizer."""

    variant: str
    outer: str | None = None

    def recipe(self, rate: float | str = 0.001) -> Variant:
        """Local Adam that sends the signs of its largest updates, with decaying error feedback.

        Sarfi et al., "SparseLoCo", 2025.  arXiv:2508.15706; ladder.py lists the differences.
        """
        parts = self.variant.split(" / ")
        schedule = parts[3:] or ["whole"]
        return Variant.parse(" / ".join([*parts[:3], *schedule, f"adam:{rate}>{self.outer}"]))

    def adaptive_recipe(self, rate: float | str = 0.001) -> Variant:
        """Our own combination of SparseLoCo with an altered outer step of FedExP.

        It is not published. ladder.py and optim/adaptive.py list the differences from its sources.

        Sarfi et al., "SparseLoCo", 2025.  arXiv:2508.15706;  Jhunjhunwala, Wang & Joshi, "FedExP",
        ICLR 2023.  arXiv:2301.09604
        """
        return self.recipe(rate)


_FIXED = "local:{} / allreduce:auto,reduce={} / ef:0.7+topk:{}*sign".format
FIXED = {
    "sparse_loco_4": Rung(_FIXED(4, "gather", 0.1), "sgd:2"),
    "sparse_loco_8": Rung(_FIXED(8, "gather", 0.06), "sgd:2"),
    "sparse_loco_16": Rung(_FIXED(16, "scatter", 0.06), "sgd:2.5"),
}


def _adaptive(period: int, reduce: str, density: float) -> Rung:
    parts = f"local:{period} / allreduce:auto,reduce={reduce} / ef:0.95+topk:{density}*sign"
    return Rung(f"{parts} / fused:25MB,split=yes", "adaptive:1")


# Scattering costs at least as many steps as twice the period, so only the last rung does it.
ADAPTIVE = {
    "adaptive_loco_4": _adaptive(4, "gather", 0.1),
    "adaptive_loco_8": _adaptive(8, "gather", 0.06),
    "adaptive_loco_16": _adaptive(16, "auto", 0.06),
}
SPARSE = FIXED | ADAPTIVE
RUNGS = {
    "dense": Rung("bsp / allreduce:auto"),
    "int8": Rung("bsp / allreduce:auto / int8"),
    # Small buckets let all but the last few layers' factors travel during the backward pass.
    "powersgd": Rung("bsp / allreduce:auto / ef+after:2*powersgd:4 / fused:2MB"),
    **SPARSE,
}
for _name, _rung in SPARSE.items():
    recipes.register(_name)(_rung.adaptive_recipe if _name in ADAPTIVE else _rung.recipe)
