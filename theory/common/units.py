"""What a theorem's gam and T are in a run of the library. Every command converts here.

A run has n workers, the step size `lr` of its variant, and `steps` gradients of each worker.

Units         gam     T        One step of the theorem is
ALL_WORKERS   lr      steps    a gradient of every worker
SHARED_MODEL  lr / n  n steps  one gradient, of which the library applies 1 / n to a shared model
OWN_MODEL     lr      n steps  one gradient, which moves only the model of its worker
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Units:
    """Whether T counts single gradients, and whether each of them has the step size lr / n."""

    counts_gradients: bool = False
    divides_lr: bool = False

    def gam(self, lr: float, workers: int) -> float:
        """Return the theorem's step size."""
        return lr / workers if self.divides_lr else lr

    def lr(self, gam: float, workers: int) -> float:
        """Return the variant's step size."""
        return gam * workers if self.divides_lr else gam

    def updates_per_step(self, workers: int) -> int:
        """Return by how much T grows while every worker takes one step."""
        return workers if self.counts_gradients else 1

    def __str__(self) -> str:
        gam = "lr / n" if self.divides_lr else "lr"
        steps = "n times the steps" if self.counts_gradients else "the steps"
        return f"gam = {gam}, and T is {steps} of each worker"


ALL_WORKERS = Units()
SHARED_MODEL = Units(counts_gradients=True, divides_lr=True)
OWN_MODEL = Units(counts_gradients=True)
