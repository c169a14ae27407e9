"""An ordinary torchrun script: a small network on the digits. Arguments: STEPS [accumulate]."""

import sys

import torch
import torch.distributed as dist

from mpiddl.problems.datasets import load

steps, passes = int(sys.argv[1]), 1 + ("accumulate" in sys.argv)
dist.init_process_group("gloo")
digits = load("digits")
x, y = torch.tensor(digits.features).float().flatten(1) / 16, torch.tensor(digits.labels).long()
torch.manual_seed(0)
network = torch.nn.Sequential(torch.nn.Linear(64, 32), torch.nn.Tanh(), torch.nn.Linear(32, 10))
model = torch.nn.parallel.DistributedDataParallel(network)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
scaler = torch.amp.GradScaler("cpu", enabled=passes > 1)
torch.manual_seed(1 + dist.get_rank())
for _ in range(steps):
    optimizer.zero_grad()
    for rows in torch.randint(len(x), (16,)).chunk(passes):
        loss = torch.nn.functional.cross_entropy(model(x[rows]), y[rows]) / passes
        scaler.scale(loss).backward()
    torch.ones(1, requires_grad=True).sum().backward()  # not a loss of the model
    scaler.step(optimizer)
    scaler.update()
dist.destroy_process_group()
