"""A script for Accelerate that knows nothing of mpiddl."""

import task
import torch
from accelerate import Accelerator

options, accelerator, model = task.options(), Accelerator(), task.network()
loader = torch.utils.data.DataLoader(task.rows(), batch_size=4)
model, optimizer, loader = accelerator.prepare(model, task.optimizer(model), loader)
if options.resume:
    accelerator.load_state(options.folder)
for step, x in enumerate(loader):
    if 4 * options.resume <= step < options.steps:
        optimizer.zero_grad()
        accelerator.backward(loss := task.loss(model, x))
        optimizer.step()
        assert len(accelerator.gather(loss)) == accelerator.num_processes
accelerator.wait_for_everyone()
accelerator.save_state(options.folder)
accelerator.end_training()
task.report(model, options.folder)
