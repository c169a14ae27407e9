"""Train a PyTorch module with three variants in one process, on a simulated 10 GbE network.

python -m mpiddl.examples.torch_module       after pip install torch

To use MPI, run the same problem with `mpiddl.run` in a script started by mpirun.
"""

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import mpiddl
from mpiddl.problems.digits import digits_rows
from mpiddl.pytorch import TorchProblem

VARIANTS = (
    "bsp / allreduce / identity / layerwise / sgd:1",
    "bsp / allreduce:auto / int8 / whole / sgd:1",
    "local:8 / allreduce / identity / whole / sgd:1",
)


def main() -> None:
    """Print one line per variant: loss, test accuracy, bytes sent."""
    loaders = []
    for rows in map(torch.tensor, digits_rows()):
        images = rows[:, :-1].float().view(-1, 1, 8, 8)
        labels = rows[:, -1].long()
        loaders.append(DataLoader(TensorDataset(images, labels), batch_size=32))
    training, held_out = loaders

    torch.manual_seed(0)  # identical initialization on every rank
    module = nn.Sequential(
        nn.Conv2d(1, 8, 3, padding=1),
        nn.Tanh(),
        nn.AvgPool2d(2),
        nn.Flatten(),
        nn.Linear(128, 10),
    )

    print(f"{'loss':>8} {'accuracy':>8} {'bytes':>9}   variant")
    for text in VARIANTS:
        variant = mpiddl.Variant.parse(text)
        problem = TorchProblem(module, nn.CrossEntropyLoss(), training, 4, held_out=held_out)
        rounds = 40 // variant.sync.period
        curve = mpiddl.simulate(mpiddl.Run(variant, problem, rounds, eval_every=rounds))[0].curve
        assert curve is not None  # rank 0 records the curve

        loss, accuracy, nbytes = (curve[name][-1] for name in ("loss", "accuracy", "bytes"))
        print(f"{loss:8.4f} {accuracy:8.1%} {nbytes:9.0f}   {text}")


if __name__ == "__main__":
    main()
