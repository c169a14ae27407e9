"""The data and the network that the scripts for the three frameworks share."""

import os
import sys
from argparse import ArgumentParser, Namespace

import torch

RATE = 0.01
chosen = Namespace(inner="Adam")  # a dedicated server parses no options
seen = []  # the training batches of this rank


def options():
    parser = ArgumentParser()
    parser.add_argument("folder")
    parser.add_argument("--steps", type=int, default=8)
    parser.add_argument("--resume", action="store_true")
    parser.add_argument("--best", action="store_true")
    parser.add_argument("--inner", default="Adam")
    seen.clear()
    vars(chosen).update(vars(parser.parse_args(sys.argv[1:])))
    return chosen


def rows(count=64):
    return torch.randn(count, 8, generator=torch.Generator().manual_seed(1))


def network():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(8, 12), torch.nn.Tanh(), torch.nn.Linear(12, 8))


def optimizer(module):
    return getattr(torch.optim, chosen.inner)(module.parameters(), RATE)


def loss(module, x):
    if module.training:
        seen.append(x)
    return (module(x) - x).square().mean()


def report(module, folder):
    os.makedirs(folder, exist_ok=True)
    weights = [one.detach().clone() for one in module.parameters()]
    torch.save({"weights": weights, "seen": seen}, f"{folder}/rank{os.environ['RANK']}.pt")
