"""Known curves, written as trainers, trackers and print statements write them."""

import json


def csv(header, rows):
    return "\n".join([header, *(",".join(map(str, row)) for row in rows)])


POINTS = [(10, 2.5), (20, 1.25), (30, 0.5)]
RECORDS = [{"step": step, "loss": loss} for step, loss in POINTS]
LINES = {
    "nanogpt": "step {0}: train loss {1}, val loss 7.0",
    "val first": "step {0}: val loss 7.0, train loss {1}",
    "separate evaluation": "iter {0}: loss {1}, time 35.2ms\nEvaluation at iter {0}: loss 7.0",
    "logging": "2024-05-01 10:11:12,345 - INFO - epoch=0 step={0} loss={1} loss_scale=1024",
    "megatron": " iteration {0}/ 5000 | loss scale: 4096.0 | lm loss: {1:E} | grad norm: 1.5 |",
    "tutorial": "Epoch [1/5], Step [{0}/600], Loss: {1}",
    "global step": "Epoch 3 step 1 global_step {0} loss: {1} aux loss: 9",
    "parts": "step {0} | kl loss 9 | total loss {1}",
    "tqdm": "\x1b[32m 3%|#  | {0}/1000 [00:10<01:30, 9.5it/s, loss={1}]\x1b[0m\r",
    "tensor": "step: {0} loss: tensor({1}, grad_fn=<NllLossBackward0>)",
    "dict": "{{'loss': {1}, 'learning_rate': 5e-05, 'step': {0}}}",
    "json lines": '{{"step": {0}, "train": {{"loss": {1}}}}}\n{{"step": {0}, "eval/loss": 7}}',
}
DOCUMENTS = {
    "trainer state": {
        "global_step": 30,
        "log_history": [
            *RECORDS,
            {"step": 30, "eval_loss": 7},
            {"step": 30, "train_loss": 1.4, "train_runtime": 3},
        ],
    },
    "records": RECORDS,
    "lists": {"step": [10, 20, 30], "loss": [2.5, 1.25, 0.5], "val_loss": [7]},
    "tensorboard": [[1.7e9 + step, step, loss] for step, loss in POINTS],
}
TEXTS = {
    **{name: "\n".join(line.format(*x) for x in POINTS) for name, line in LINES.items()},
    **{name: json.dumps(document, indent=1) for name, document in DOCUMENTS.items()},
    "banner": "Loading 3 shards, loss weight 2\n"
    + "\n".join(f"it {s} loss {y}" for s, y in POINTS),
    "cut off": "\n".join(['{"lr": 1}', *map(json.dumps, RECORDS), '{"step": 40, "lo']),
    "long": csv(
        "key,value,step", [x for s, y in POINTS for x in (("acc", 0.9, s), ("train_loss", y, s))]
    ),
    "wandb history": csv("_step,_runtime,train/loss", [(s, s / 7, y) for s, y in POINTS]),
    "other name": csv("step,cross_entropy,val_loss,loss_scale", [(*x, 7, 8) for x in POINTS]),
    "clock": csv("step,loss,time", [(*x, "12:30:01") for x in POINTS]),
}
CURVE = [(step, round(1 + 6 / (1 + step / 20) ** 0.5, 4)) for step in range(10, 410, 10)]


def printed(line, after_epoch="", curve=CURVE, length=100):
    """Format a line for each point, and another after each epoch of `length` steps."""
    lines = []
    for step, loss in curve:
        epoch, batch = (step - 1) // length + 1, (step - 1) % length + 1
        fields = {"t": step, "y": loss, "e": epoch, "i": batch, "samples": 64 * batch}
        lines.append(line.format(**fields, fraction=step / length))
        if batch == length:
            lines.append(after_epoch.format(**fields))
    return "\n".join(lines)
