"""Classification accuracy for the usual shapes of outputs and targets."""

from copy import copy
from typing import Any

import torch
from torch import nn
from torch.nn import functional

THRESHOLDS = (  # of binary classifiers; only the loss tells logits from probabilities
    (nn.BCEWithLogitsLoss, functional.binary_cross_entropy_with_logits, 0.0),
    (nn.SoftMarginLoss, functional.soft_margin_loss, 0.0),
    (nn.BCELoss, functional.binary_cross_entropy, 0.5),
)
CLASS_LOSSES = (nn.CrossEntropyLoss, nn.NLLLoss)
CLASS_LOSS_FUNCTIONS = (functional.cross_entropy, functional.nll_loss)
SUM_ROUNDING = 16  # in units of the last place; the order of a sum's terms changes it by fewer


def correct_predictions(outputs: Any, targets: Any, loss: Any) -> Any:
    """Return whether each label is predicted, as a flat tensor, or None if that is not defined."""
    outputs = getattr(outputs, "logits", outputs)
    if not isinstance(outputs, torch.Tensor) or not isinstance(targets, torch.Tensor):
        return None

    if not targets.is_floating_point():
        targets = targets.long()  # few operations take uint16 and its like

    function = getattr(loss, "func", loss)  # `loss` may be a partial

    # Equal sizes mean binary labels, or a distribution over the classes.
    if outputs.numel() == targets.numel():
        for loss_class, loss_function, threshold in THRESHOLDS:
            if isinstance(loss, loss_class) or function is loss_function:
                return (outputs.flatten() > threshold) == (targets.flatten() > 0.5)
        if outputs.shape != targets.shape or outputs.ndim < 2 or outputs.shape[1] < 2:
            return None
        if (targets < 0).any() or ((targets.sum(1) - 1).abs() > 1e-3).any():
            return None
        targets = targets.argmax(1)  # one-hot or class probabilities

    if outputs.ndim < 2 or (targets != targets.long()).any():
        return None

    axis = _class_axis(outputs, targets, loss)
    if axis is None:
        return None

    labels = targets.flatten().long()
    return (outputs.argmax(axis).flatten() == labels)[_is_counted(labels, loss)]


def _class_axis(scores: torch.Tensor, targets: torch.Tensor, loss: Any) -> int | None:
    """Return the axis of the scores that holds the classes, if exactly one can."""
    has_class_axis_1 = isinstance(loss, CLASS_LOSSES)
    has_class_axis_1 |= getattr(loss, "func", loss) in CLASS_LOSS_FUNCTIONS
    axes = [
        axis
        for axis in ({1} if has_class_axis_1 else {1, scores.ndim - 1})
        if scores.shape[axis] > 1
        and scores.select(axis, 0).squeeze().shape == targets.squeeze().shape
    ]
    return axes[0] if len(axes) == 1 else None


def _is_counted(labels: torch.Tensor, loss: Any) -> torch.Tensor:
    keywords = getattr(loss, "keywords", {})
    ignored: int = getattr(loss, "ignore_index", keywords.get("ignore_index", -100))
    return (labels >= 0) & (labels != ignored)


def rewards_labels(outputs: Any, targets: torch.Tensor, loss: Any) -> bool:
    """Return False if `loss` is seen not to train for labels that `correct_predictions` counts.

    A loss may leave out samples for their scores, as a trimmed loss does. It may not leave them out
    for their class, such as padding, or for their position, or compare them with other labels.
    """
    scores = getattr(outputs, "logits", outputs)
    if loss is None or _is_plain_class_loss(loss) or scores.numel() == targets.numel():
        return True

    try:
        return not _skips_or_shifts(outputs, targets, loss)
    except Exception:  # the user's loss may refuse the probe in any way, which proves nothing
        return True


def _is_plain_class_loss(loss: Any) -> bool:
    """Return whether `loss` is PyTorch's own, and gives no class the weight 0."""
    is_known = type(loss) in CLASS_LOSSES or getattr(loss, "func", loss) in CLASS_LOSS_FUNCTIONS
    weights = getattr(loss, "weight", getattr(loss, "keywords", {}).get("weight"))
    return is_known and (weights is None or bool(weights.all()))


def _skips_or_shifts(outputs: Any, targets: torch.Tensor, loss: Any) -> bool:
    scores = getattr(outputs, "logits", outputs)
    axis = _class_axis(scores, targets, loss)
    if axis is None:
        return False
    scores = scores.detach().movedim(axis, -1)
    labels = targets.long().reshape(scores.shape[:-1])
    is_counted = _is_counted(labels, loss)
    is_sequence = labels.squeeze().ndim > 1

    def probe(scores: torch.Tensor, labels: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the loss, the positions with a gradient, and those where it trains the label."""
        # Each label swaps scores with the lowest class, so that there is something to learn.
        # The numbers stay the module's own, which may have to be probabilities or their logarithms.
        own = labels.clamp(0, scores.shape[-1] - 1).unsqueeze(-1)
        lowest, lowest_class = scores.min(-1, keepdim=True)
        wrong = scores.scatter(-1, lowest_class, scores.gather(-1, own)).scatter(-1, own, lowest)

        with torch.enable_grad():
            probed = _with_scores(outputs, wrong.requires_grad_().movedim(-1, axis).contiguous())
            value = loss(probed, labels.reshape(targets.shape).to(targets.dtype))
            (gradient,) = torch.autograd.grad(value, wrong)
        is_moved = gradient.amax(-1) > gradient.amin(-1)
        is_raised = gradient.gather(-1, own).squeeze(-1) < 0
        return value.detach(), is_moved, is_raised if is_sequence else is_moved

    # A loss that shifts the labels moves most positions towards another label than their own.
    value, is_moved, is_trained = probe(scores, labels)
    if 2 * is_trained[is_counted].sum() < is_moved[is_counted].sum():
        return True
    if is_trained[is_counted].all() or not is_trained.any():
        return False

    # A loss that picks samples by their scores has the same value if they change places.
    if is_sequence:
        positions = tuple(range(labels.ndim))
        shifts = (1,) * labels.ndim
        rolled, _, _ = probe(scores.roll(shifts, positions), labels.roll(shifts, positions))
        flipped, _, _ = probe(scores.flip(positions), labels.flip(positions))
        tolerance = SUM_ROUNDING * torch.finfo(value.dtype).eps
        if not torch.allclose(torch.stack([rolled, flipped]), value, rtol=tolerance):
            return True

    # It also picks some of a batch in which all have one class. Try the most frequent it left out.
    left_out = labels[is_counted & ~torch.isin(labels, labels[is_trained])]
    if not len(left_out):
        return False
    try:
        _, _, is_trained = probe(scores, torch.full_like(labels, int(left_out.mode().values)))
    except Exception:  # it took the other probes, so it has no gradient for this class alone
        return True
    return not is_trained.any()


def _with_scores(outputs: Any, scores: torch.Tensor) -> Any:
    """Return outputs of the module's type that hold `scores`."""
    if isinstance(outputs, torch.Tensor):
        return scores
    outputs = copy(outputs)
    outputs.logits = scores
    return outputs
