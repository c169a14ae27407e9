"""Carry the sessions' training state through `torch.distributed.checkpoint`.

Its `get_state_dict` drops all keys of an optimizer's state dict but the state and the parameter
groups, and its `save` writes only one rank's value of each key. So every worker adds its own entry
to the first group, with its optimizer's state, and one entry serves workers that join later.
"""

from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import replace
from functools import wraps
from typing import Any

from torch import nn
from torch.distributed import checkpoint
from torch.distributed.checkpoint import default_planner, state_dict_saver
from torch.distributed.checkpoint import state_dict as state_dicts
from torch.optim import Optimizer

from mpiddl_extras.launch.ddp import SessionManager
from mpiddl_extras.launch.state_dicts import ENTRY_KEY, StateDictHooks


def keep_whole(manager: SessionManager) -> None:
    """Make a checkpoint hold one model: the common one if possible, and otherwise rank 0's.

    PyTorch takes the replicas to be equal, and would write each tensor from a different one.
    """
    original_async_save = checkpoint.async_save

    @wraps(original_async_save)
    def async_save(*arguments: Any, **options: Any) -> Any:
        for session in manager.sessions:  # it copies the weights before its first collective
            manager.show_if_all_ask(session)
        response = original_async_save(*arguments, **options)
        if isinstance(future := getattr(response, "upload_completion", response), Future):
            manager.background_saves.add(future)
        return response

    def from_lowest_rank(
        all_plans: list[checkpoint.SavePlan], save_to_lowest_rank: bool = True
    ) -> list[checkpoint.SavePlan]:
        writers: dict[object, int] = {}
        plans = []
        for rank, plan in enumerate(all_plans):
            for item in plan.items:
                writers.setdefault(item.index, rank)
            own_items = [item for item in plan.items if writers[item.index] == rank]
            plans.append(replace(plan, items=own_items))
        return plans

    checkpoint.async_save = state_dict_saver.async_save = async_save
    default_planner.dedup_save_plans = from_lowest_rank


def install(hooks: Mapping[Optimizer, StateDictHooks]) -> None:
    """Extend the checkpoints of the optimizers that have `hooks`."""

    def with_entries(original: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(original)
        def get(
            model: nn.Module, optimizers: Optimizer | Iterable[Optimizer], **options: Any
        ) -> Any:
            optimizers = [optimizers] if isinstance(optimizers, Optimizer) else list(optimizers)
            result = original(model, optimizers, **options)
            state_dict = result[1] if isinstance(result, tuple) else result

            first = 0  # the index of an optimizer's first group
            for optimizer in optimizers if "param_groups" in state_dict else ():
                if optimizer in hooks:
                    entries = hooks[optimizer].entries(optimizer, state_dict["state"])
                    state_dict["param_groups"][first].update(entries)
                first += len(optimizer.param_groups)
            return result

        return get

    create_plan = default_planner.create_default_local_load_plan

    @wraps(create_plan)
    def create_plan_of_stored(
        state_dict: dict[str, Any], metadata: checkpoint.Metadata, *others: Any, **options: Any
    ) -> Any:
        """Leave out and empty the entries that a checkpoint lacks, such as one of torchrun."""
        requested = dict(state_dict)
        for key in state_dict.keys() - metadata.state_dict_metadata.keys():
            if key.rpartition(".")[2].startswith(ENTRY_KEY):
                requested.pop(key)[0].clear()
        return create_plan(requested, metadata, *others, **options)

    default_planner.create_default_local_load_plan = create_plan_of_stored
    state_dicts.get_state_dict = with_entries(state_dicts.get_state_dict)
    state_dicts.get_optimizer_state_dict = with_entries(state_dicts.get_optimizer_state_dict)
