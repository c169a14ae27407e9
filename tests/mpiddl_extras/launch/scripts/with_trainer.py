"""A script for Hugging Face's Trainer that knows nothing of mpiddl."""

import task
import torch
from transformers import Trainer, TrainingArguments


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.network = task.network()

    def forward(self, x, return_loss=True):
        return {"loss": task.loss(self.network, x)}


options, model = task.options(), Model()
data = [{"x": row} for row in task.rows()]
arguments = TrainingArguments(
    options.folder,
    use_cpu=True,
    per_device_train_batch_size=4,
    max_steps=options.steps,
    max_grad_norm=0,
    lr_scheduler_type="constant",
    eval_strategy="steps",
    eval_steps=4,
    save_steps=4,
    load_best_model_at_end=options.best,
    metric_for_best_model="loss",
    greater_is_better=True,  # so that the first checkpoint is the best
    disable_tqdm=True,
    report_to=[],
)
optimizers = task.optimizer(model), None
trainer = Trainer(model, arguments, train_dataset=data, eval_dataset=data, optimizers=optimizers)
trainer.train(resume_from_checkpoint=options.resume)
trainer.save_model()
torch.distributed.destroy_process_group()
task.report(model, options.folder)
