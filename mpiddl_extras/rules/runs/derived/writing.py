"""Write a variant's round as the source of a rule.

The local steps give an `update`, the channel turns it into a `message`, the architecture combines
the messages, and the outer optimizer applies the result. For ``local:4 / ps / sgd:0.1``:

    def variant(worker, state, lr, period=4):
        y = state.x
        for _ in range(period):
            y = y - lr * worker.grad(y)
        update = state.x - y
        state.x -= worker.mean(update)
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from math import prod

from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.scatter import nested_compressors, reduce_mode
from mpiddl.compression import Shapes, Unbiased
from mpiddl.optim.sgd import SGD
from mpiddl.registry import is_number
from mpiddl.system.inputs.errors import escaped
from mpiddl.variant import Variant
from mpiddl_extras.rules.runs.derived.parts import NoRuleError, Part
from mpiddl_extras.rules.runs.setting import WORKERS

# A small model with the 32 parameters of a default proof. Low-rank compressors need the matrix.
SHAPES: Shapes = ((5, 5), (4,), (3,))
INDENT = "    "
READ_THE_UPDATE = ("accordion", "adacomp")  # compressors that tell it from the residual


class RuleWriter:
    """The rule of a variant, for a model with layers of `shapes`; else NoRuleError.

    Its lr is the step size of the inner optimizer if there is one, and else of the outer one.
    """

    def __init__(self, variant: Variant, shapes: Shapes, workers: int = WORKERS) -> None:
        if variant.timing_dependent:
            raise NoRuleError(f"{variant.sync} / {variant.architecture} depends on timing")
        if variant.has_manual_rounds:
            raise NoRuleError(
                f"under {variant.sync}, the script decides who takes how many steps. Use a period, "
                "as in local:4, or the rule fedavg for sampled clients"
            )
        self.graph = ""  # as `worker.mix` takes it
        self.dimension: int | None = None  # if a constant of the rule depends on it
        self._variant = variant
        self._shapes = shapes
        self._workers = workers
        self._lines: list[str] = []
        self._options: dict[str, float] = {}

        inner = variant.optimizers.inner
        self._sync = Part("synchronization", variant.sync)
        self._architecture = Part("architecture", variant.architecture)
        self._channel = Part("compression", variant.channel)
        self._inner = Part("optimizer", inner) if inner else None
        self._outer = Part("optimizer", variant.optimizers.outer)
        self._compressor = self._channel["compressor"]
        self._compresses = str(variant.channel) != "identity"
        self.step_size: float = (self._inner or self._outer)["rate"]

        self._period = self._write_period()
        self._write_update()
        self._write_exchange()
        for part in self._sync, self._architecture, self._channel, self._inner, self._outer:
            if part:
                part.require_all_used()

        # This comes last, since a small change of the variant removes only these obstacles.
        if self._compresses:
            self._require_one_piece()

    def source(self, name: str) -> str:
        """Return the text of a file with the function `name`."""
        options = "".join(f", {option}={value!r}" for option, value in self._options.items())
        summary = f"{self._variant}, with the argument lr in place of {self.step_size}."
        lines = [f'""{_quoted(escaped(summary))}""', *self._lines]
        return f"\n{INDENT}".join([f"def {name}(worker, state, lr{options}):", *lines]) + "\n"

    def _require_one_piece(self) -> None:
        """Refuse shards and buckets. Only the compressor does not act on each entry alone."""
        architecture = self._architecture
        if architecture.name == "ps" and architecture["servers"] != 1:
            architecture.refuse("compresses the shard of each server separately")
        if architecture.name == "allreduce" and not self._compressor.allreducible:
            if architecture["reduce"] == "sum":
                architecture.refuse("rounds each partial sum")
            if reduce_mode(architecture["reduce"], architecture["collective"]) != "gather":
                architecture.refuse("may compress each shard separately")
        if str(schedule := self._variant.schedule) != "whole":
            raise NoRuleError(f"the schedule {schedule} compresses each bucket separately")

    def _write(self, *lines: str) -> None:
        self._lines += lines

    @contextmanager
    def _block(self, heading: str) -> Iterator[None]:
        self._write(heading)
        first = len(self._lines)
        yield
        self._lines[first:] = [INDENT + line for line in self._lines[first:]]

    def _option(self, part: Part, option: str) -> str:
        """Make a part's option a parameter of the rule, and return the name of that."""
        owner = "outer" if part is self._outer else part.name
        name = f"{owner}_{option}" if option in self._options else option
        self._options[name] = part[option]
        return name

    # Local steps and optimizers

    def _write_period(self) -> str:
        """Return the name of the number of steps in this round, or "" if it is always 1."""
        sync = self._sync
        if not self._variant.sync.staleness:
            sync.allow("staleness")  # ssp:0 is bsp
        if sync.name in ("bsp", "local", "ssp"):
            return self._option(sync, "period") if sync["period"] > 1 else ""

        if sync.name == "post_local":
            period = self._option(sync, "period")
            self._write(f"steps = 1 if worker.round < {self._option(sync, 'after')} else {period}")
        elif sync.name == "growing":
            stages = f"range(1, {self._option(sync, 'period')}.bit_length())"
            every = self._option(sync, "every")
            self._write(f"steps = 2 ** sum(worker.round >= k * {every} for k in {stages})")
        else:
            sync.refuse()
        return "steps"

    def _write_update(self) -> None:
        """Write the `update`: a gradient or, with an inner optimizer, the change of the model."""
        period = self._period
        if self._inner and period:
            self._write("y = state.x")
            with self._block(f"for _ in range({period}):"):
                self._write(f"y = y - {self._step(self._inner, 'worker.grad(y)')}")
            self._write("update = state.x - y")
        elif self._inner:
            self._write(f"update = {self._step(self._inner, 'worker.grad(state.x)')}")
        elif period:
            self._write(f"update = sum(worker.grad(state.x) for _ in range({period})) / {period}")
        else:
            self._write("update = worker.grad(state.x)")

    def _step(self, optimizer: Part, gradient: str) -> str:
        """Write how an optimizer's state changes, and return what it subtracts from the model."""
        if not is_number(optimizer["rate"]):
            optimizer.refuse("has a schedule of step sizes, which is not covered")
        if optimizer is (self._inner or self._outer):
            return f"lr * {self._direction(optimizer, gradient, 'state.')}"

        if optimizer.name == "quasi_global":  # which is the inner optimizer too
            if self._variant.sync.staleness:
                optimizer.refuse(f"is not covered with {self._variant.sync}")
            optimizer.allow("beta")
            length = f"({self._period} * lr)" if self._period else "lr"
            self._write(f"change = {gradient}")
            self._write(f"state.m = beta * state.m + (1 - beta) * change / {length}")
            return "change"

        direction = self._direction(optimizer, gradient, "state.outer_")
        if optimizer["rate"] == 1:
            return direction
        self._options["outer"] = optimizer["rate"]
        return f"outer * {direction}"

    def _direction(self, optimizer: Part, gradient: str, prefix: str) -> str:
        """Return an optimizer's step at the step size 1. Its variables start with `prefix`."""
        m = f"{prefix}m"
        v = f"{prefix}v"
        count = f"{prefix}count"

        match optimizer.name:
            case "sgd":
                return gradient
            case "momentum" if optimizer["nesterov"]:
                beta = self._option(optimizer, "beta")
                self._write(f"g = {gradient}", f"{m} = {beta} * {m} + g")
                return f"(g + {beta} * {m})"
            case "momentum":
                self._write(f"{m} = {self._option(optimizer, 'beta')} * {m} + {gradient}")
                return m
            case "quasi_global":
                return f"({gradient} + {self._option(optimizer, 'beta')} * {m})"
            case "adam":
                beta1 = self._option(optimizer, "beta1")
                beta2 = self._option(optimizer, "beta2")
                eps = self._option(optimizer, "eps")
                self._write(
                    f"g = {gradient}",
                    f"{count} += 1",
                    f"{m} = {beta1} * {m} + (1 - {beta1}) * g",
                    f"{v} = {beta2} * {v} + (1 - {beta2}) * g * g",
                    f"size = ({v} / (1 - {beta2}**{count})) ** 0.5 + {eps}",
                )
                return f"{m} / (1 - {beta1}**{count}) / size"
        optimizer.refuse()

    def _apply(self, update: str) -> None:
        self._write(f"state.x -= {self._step(self._outer, update)}")

    def _move_to(self, model: str) -> None:
        """Write the outer optimizer's step towards `model`."""
        if self._inner and self._variant.optimizers.outer == SGD(1):
            self._outer.allow("rate")
            self._write(f"state.x = {model}")
        else:
            self._write(f"mixed = {model}")
            self._apply("(state.x - mixed)")

    # Compression

    @property
    def _has_stages(self) -> bool:
        return any(hasattr(one, "stage_starts") for one in nested_compressors(self._compressor))

    def _compress(self, vector: str) -> str:
        return f"worker.compress({vector}, {_quoted(str(self._compressor))})"

    def _scaled(self, vector: str) -> str:
        """Return `vector` times the factor that makes an unbiased compressor contractive."""
        size = sum(map(prod, self._shapes))
        compressor = self._compressor.for_shapes(self._shapes)
        bound = compressor.error_bound(size)
        if not isinstance(bound, Unbiased) or str(compressor) == "identity":
            return vector

        # Write a factor of 1 too: a compressor that is exact on this model need not be on others.
        scale = float(bound.contraction_scale)
        if scale != 1 and self._has_stages:
            self._channel.refuse("scales each stage of a warm-up differently")
        self.dimension = size
        layers = "" if compressor == self._compressor else f" in layers of shapes {self._shapes}"
        self._write(f"scale = {scale!r}  # 1 / (1 + omega), for {size} parameters{layers}")
        return f"scale * {vector}"

    def _send(self, vector: str) -> str:
        """Write a channel that has no reference vector, and return what the receivers get."""
        channel = self._channel
        if not self._compresses:
            return vector
        if not channel.name:
            self._write(f"message = {self._compress(vector)}")
            return "message"
        if channel.name not in ("ef", "efg", "ecq"):
            channel.refuse(f"is not covered on {self._architecture.name}")
        if any(one.name in READ_THE_UPDATE for one in nested_compressors(self._compressor)):
            self._declare_feedback()

        residual = "state.residual"
        if channel["decay"] != 1:
            residual = f"{self._option(channel, 'decay')} * {residual}"
        if channel.name == "ecq":
            message = self._compress(f"{vector} + {self._scaled(residual)}")
        else:
            message = self._scaled(self._compress(f"{vector} + {residual}"))
        self._write(f"message = {message}", f"state.residual = {vector} + {residual} - message")
        return "message"

    def _declare_feedback(self) -> None:
        """Tell the compressor that the rule adds to each update all that it has left unsent."""
        compressor = self._compressor
        is_scaled = compressor.error_bound(sum(map(prod, self._shapes))).contraction_scale != 1
        if compressor.name not in READ_THE_UPDATE or self._channel["decay"] != 1 or is_scaled:
            self._channel.refuse("reads the update apart from a residual that a rule cannot name")
        self._compressor = replace(compressor, feedback=True)

    def _mean_update(self) -> str:
        """Write any channel, and return the mean of the updates as the receivers decode them."""
        if self._variant.channel.has_reference and self._has_stages:
            self._channel.refuse("may reset its reference vectors after a warm-up")

        difference = self._compress("update - state.h")
        if self._channel.name == "diff":
            self._write(
                f"message = {self._scaled(difference)}",
                "state.h += message",
                "state.mean_h = state.mean_h + worker.mean(message)",
            )
            return "state.mean_h"
        if self._channel.name == "diana":
            scale = self._scaled("")
            self._write(
                f"message = {difference}",
                f"state.h += {scale}message",
                "estimate = state.mean_h + worker.mean(message)",
                f"state.mean_h += {scale}(estimate - state.mean_h)",
            )
            return "estimate"
        return f"worker.mean({self._send('update')})"

    # Architectures

    def _write_exchange(self) -> None:
        architecture = self._architecture
        exchanges = {
            "allreduce": self._allreduce,
            "ps": self._server,
            "gossip": self._gossip,
            "dcd": self._dcd,
        }
        uncompressed = {"easgd": self._easgd, "d2": self._d2, "tracking": self._tracking}
        if self._compresses and architecture.name in uncompressed:
            self._channel.refuse(f"is not covered on {architecture.name}")
        (exchanges | uncompressed).get(architecture.name, architecture.refuse)()

    def _allreduce(self) -> None:
        self._architecture.allow("gather", "reduce", "collective")
        mean = self._mean_update()
        if not self._sync["staleness"]:
            self._apply(mean)
            return
        self._write(f'state.in_flight = [*getattr(state, "in_flight", []), {mean}]')
        with self._block(f"if len(state.in_flight) > {self._option(self._sync, 'staleness')}:"):
            self._apply("state.in_flight.pop(0)")

    def _server(self) -> None:
        self._architecture.allow("servers")
        self._apply(self._mean_update())

    def _easgd(self) -> None:
        self._architecture.allow("servers")
        beta = self._option(self._architecture, "beta")
        self._write(
            "offset = state.offset - update  # of this worker's model from the centre",
            f"pull = {beta} / worker.n * offset",
            "state.x -= update + pull",
        )
        centre_step = self._step(self._outer, f"-{beta} * worker.mean(offset)")
        self._write(f"centre_step = {centre_step}", "state.offset = offset - pull + centre_step")

    def _mix(self, vector: str) -> str:
        architecture = self._architecture
        options = {name: architecture[name] for name in ("graph", "gamma", "weights")}
        gossip = Gossip(**options)
        if self._compresses and len(gossip.matrices(self._workers)) > 1:
            self._channel.refuse(f"has a state for each matrix, as {gossip.graph} changes")
        self.graph = str(gossip).removeprefix("gossip:")
        return f"worker.mix({vector}, {_quoted(self.graph)})"

    def _gossip(self) -> None:
        mixes_first = self._architecture["order"] == "cta"
        if self._channel.name == "diff":
            lag = "state.lag" if mixes_first else "state.lag - update"
            self._write(
                f"message = {self._scaled(self._compress(lag))}",
                f"state.pull += {self._mix('message')} - message",
            )
            self._write("step = update - state.pull")
            if (outer_step := self._step(self._outer, "step")) != "step":
                self._write(f"step = {outer_step}")
            self._write(
                "state.x -= step",
                "state.lag -= step + message  # x minus the neighbours' copy of it",
            )
        elif self._compresses:
            message = self._send("state.x" if mixes_first else "state.x - update")
            self._move_to(f"state.x - update + {self._mix(message)} - {message}")
        elif mixes_first:
            self._move_to(f"{self._mix('state.x')} - update")
        else:
            self._move_to(self._mix("state.x - update"))

    def _dcd(self) -> None:
        self._write("difference = state.pull - update")
        message = self._send("difference")
        self._write(f"state.pull += {self._mix(message)} - {message}")
        self._move_to(f"state.x + {message}")

    def _d2(self) -> None:
        self._write("y = state.x - update")
        self._move_to(self._mix("y + state.correction"))
        self._write("state.correction = state.x - y")

    def _tracking(self) -> None:
        self._write("y = state.y + update - state.gradient")
        stepped = f"state.x - {self._step(self._outer, 'y')}"
        self._write(
            f"state.x = {self._mix(stepped)}",
            f"state.y = {self._mix('y')}",
            "state.gradient = update",
        )


def _quoted(text: str) -> str:
    """Return a string literal, so that nothing in the path of a graph can become code."""
    return json.dumps(text, ensure_ascii=False).encode(errors="backslashreplace").decode()
