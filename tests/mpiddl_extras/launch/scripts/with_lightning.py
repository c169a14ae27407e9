"""A script for Lightning that knows nothing of mpiddl."""

import os

import lightning
import task
import torch


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = task.network()

    def prepare_data(self):
        """Makes Lightning wait at a monitored barrier."""

    def training_step(self, x):
        return task.loss(self.network, x)

    def validation_step(self, x):
        self.log("loss", task.loss(self.network, x), sync_dist=True)

    def configure_optimizers(self):
        return task.optimizer(self)


options, model = task.options(), Model()
last = f"{options.folder}/last.ckpt"
trainer = lightning.Trainer(
    accelerator="cpu",
    strategy="ddp",
    devices=int(os.environ["WORLD_SIZE"]),
    max_epochs=options.steps // 4,
    logger=False,
    enable_checkpointing=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
loader = torch.utils.data.DataLoader(task.rows(16 * trainer.world_size), batch_size=4)
trainer.fit(model, loader, loader, ckpt_path=last if options.resume else None)
if options.best:
    trainer.validate(model, loader, ckpt_path=last, verbose=False)
trainer.save_checkpoint(last)
torch.distributed.destroy_process_group()
task.report(model, options.folder)
