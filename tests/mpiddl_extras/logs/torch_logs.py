"""Logs of small PyTorch runs, correct and broken, for `python -m mpiddl theory check`."""

import numpy as np
import torch
from torch.nn import functional
from torch.nn.utils import parameters_to_vector

ROWS, FEATURES, BATCH, RIDGE = 256, 10, 16, 0.05
FAULTS = ("diverging", "stalled", "frozen", "wrong sign", "nan", "biased")


class Task:
    """Ridge regression ("squares"), "logistic" regression, or a "tanh" or "relu" network."""

    def __init__(self, name: str) -> None:
        torch.manual_seed(0)
        self.name, self.convex = name, name in ("squares", "logistic")
        self.x = torch.randn(ROWS, FEATURES) * torch.linspace(0.5, 1.5, FEATURES)
        self.y = self.x @ torch.randn(FEATURES) + 0.5 * torch.randn(ROWS)
        if name == "logistic":
            self.y = (self.y > 0).float()
        elif not self.convex:
            self.y = (self.y > 0).long() + 2 * (self.x[:, -1] * self.x[:, -2] > 0).long()
        self.constants = self._constants() if self.convex else {"f_star": 0.0}

    def model(self) -> torch.nn.Module:
        if self.convex:
            model = torch.nn.Linear(FEATURES, 1, bias=False)
            torch.nn.init.zeros_(model.weight)
            return model
        activation = torch.nn.Tanh() if self.name == "tanh" else torch.nn.ReLU()
        return torch.nn.Sequential(
            torch.nn.Linear(FEATURES, 24), activation, torch.nn.Linear(24, 4)
        )

    def loss(self, model, rows=slice(None)):
        output, target = model(self.x[rows]), self.y[rows]
        if not self.convex:
            return functional.cross_entropy(output, target)
        penalty = RIDGE / 2 * model.weight.square().sum()
        if self.name == "squares":
            return functional.mse_loss(output[:, 0], target) / 2 + penalty
        return functional.binary_cross_entropy_with_logits(output[:, 0], target) + penalty

    def gradient(self, model, rows=slice(None)):
        return parameters_to_vector(torch.autograd.grad(self.loss(model, rows), model.parameters()))

    def _variance(self, model) -> float:
        each = torch.stack([self.gradient(model, [row]) for row in range(ROWS)])
        return float(each.var(dim=0).sum()) / BATCH

    def _constants(self) -> dict[str, float]:
        low, *_, high = torch.linalg.eigvalsh(self.x.T @ self.x / ROWS).tolist()
        low, high = (low, high) if self.name == "squares" else (0, high / 4)
        model = self.model()
        start, variance = self.loss(model).item(), self._variance(model)
        for _ in range(300):
            model.weight.data -= self.gradient(model) / (high + RIDGE)
        self.optimum, f_star = model.weight.data[0], self.loss(model).item()
        return {
            "L": high + RIDGE,
            "mu": low + RIDGE,
            "sigma2": max(variance, self._variance(model)),
            "n": 1,
            "f_star": f_star,
            "Delta": start - f_star,
            "R2": float(self.optimum.square().sum()),
        }

    def train(self, rate, steps: int, seed: int = 0, fault: str = "") -> dict[str, np.ndarray]:
        """Run SGD with step sizes `rate(step)`; return what was logged before each update."""
        torch.manual_seed(seed)
        model, rows = self.model(), []
        optimizer = torch.optim.SGD(model.parameters(), lr=1, maximize=fault == "wrong sign")
        for step in range(steps):
            optimizer.zero_grad()
            loss = self.loss(model, torch.randint(ROWS, (BATCH,)))
            loss.backward()
            row = {
                "batch_loss": loss.item(),
                "batch_grad_norm2": sum(p.grad.square().sum().item() for p in model.parameters()),
                "loss": self.loss(model).item(),
                "grad_norm2": self.gradient(model).square().sum().item(),
            }
            if self.convex:
                row["distance2"] = (model.weight.data[0] - self.optimum).square().sum().item()
            rows.append(row)
            for parameter in model.parameters():
                if fault == "biased":
                    parameter.grad += 0.5 if self.name == "squares" else 0.05
                if fault == "nan" and step == steps // 2:
                    parameter.grad *= float("nan")
            optimizer.param_groups[0]["lr"] = rate(step) * (1000 if fault == "diverging" else 1)
            if fault != "stalled" and not (fault == "frozen" and step >= 10):
                optimizer.step()
        return {name: np.array([row[name] for row in rows]) for name in rows[0]}
