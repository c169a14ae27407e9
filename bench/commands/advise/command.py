"""The `advise` command: load the cluster and the model, and report on rank 0."""

from __future__ import annotations

import sys
from dataclasses import replace
from math import isclose
from pathlib import Path
from typing import TYPE_CHECKING

from bench.commands.advise.advice import Advice
from bench.harness.header import print_header
from bench.harness.network import resolve_network
from bench.harness.root import communicator, from_root, require_writable
from bench.options import Options
from bench.output.console import open_console
from bench.perfmodel.cluster import CPU_GAMMA, GPU_GAMMA, MEASURED, Cluster, bundled_clusters, read
from bench.perfmodel.cluster import is_file as is_network
from bench.perfmodel.methods import Scenario, candidate_compressors
from bench.perfmodel.models import parameter_count, square_layers, workload
from bench.perfmodel.ranking import Goal
from bench.perfmodel.workload import GIVEN, GUESSED, Workload
from mpiddl.errors import ConfigurationError
from mpiddl.stragglers import parse

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

SHAPES_WARNING = (
    "warning: with shapes alone, the step's time is a guess, and far too short for convolutions "
    "or sequences: give the measured seconds with --compute"
)


def advise(options: Options) -> None:
    """Print the recommendation on rank 0; other ranks only help to measure the network."""
    with communicator() as comm:
        require_writable(comm, options.out, "advice.json")
        cluster = _cluster(comm, options.network)
        setting = from_root(comm, lambda: scenario_of(options, cluster))
        if options.verbose:
            print_header(comm)
        if comm.rank != 0:
            return
    from bench.commands.advise.accuracy import MODEL_ERRORS, PREDICTION_ERRORS, describe
    from bench.commands.advise.answer import show_answer
    from bench.commands.advise.table import show  # rank 0 only
    from bench.output.files import write

    goal = None if options.epsilon is None else Goal(options.epsilon, options.noise)
    advice = Advice(setting, goal)
    console = open_console()
    if setting.workload.time_source == GUESSED:
        print(SHAPES_WARNING, file=sys.stderr)
    show_answer(console, advice)
    if options.verbose:
        show(console, advice)
    console.print(f"\n{describe(PREDICTION_ERRORS)}", markup=False, soft_wrap=True)
    if options.out is not None:
        errors = {"prediction_error": PREDICTION_ERRORS, "model_error": MODEL_ERRORS}
        write(options.out / "advice.json", advice.as_dict() | errors)
        console.print(f"written to {options.out}: advice.json", markup=False, soft_wrap=True)


def _cluster(comm: MPICommunicator, text: str) -> Cluster:
    """Return the cluster named by `text`; a plain network gets one worker per node."""
    path = Path(text) if is_network(text) else bundled_clusters().get(text)
    if path is not None:
        return from_root(comm, lambda: read(path))
    network = resolve_network(comm, text)
    nodes = comm.size if text == MEASURED else Cluster.nodes
    has_own_gamma = text == MEASURED or text.count(",") == 2  # ALPHA,BETA,GAMMA
    return Cluster(network.name, network.network, nodes=nodes, has_own_gamma=has_own_gamma)


def scenario_of(options: Options, cluster: Cluster) -> Scenario:
    """Build the setting; workers are GPUs unless --device or the network's gamma says otherwise."""
    link = cluster.link
    if options.worker_device == "cpu":
        link = replace(link, gamma=CPU_GAMMA)
    elif options.worker_device or (link.gamma == CPU_GAMMA and not cluster.has_own_gamma):
        link = replace(link, gamma=GPU_GAMMA)
    cluster = replace(cluster, link=link, nodes=options.nodes or cluster.nodes)

    model = _model(options.model, _given_seconds(options))
    compute_times = parse(options.stragglers or f"constant:{model.seconds!r}", 0).model
    return Scenario(model, cluster, tuple(candidate_compressors(model.layout)), compute_times)


def _given_seconds(options: Options) -> float | None:
    """Return the time of a step that --compute or --stragglers gives, if any."""
    if not options.stragglers:
        return options.compute
    seconds = parse(options.stragglers, 0).model.mean
    if options.compute is not None and not isclose(options.compute, seconds):
        raise ConfigurationError(
            f"--compute gives a step {options.compute:g} s, but --stragglers gives it "
            f"{seconds:g} s: omit --compute, or make them equal"
        )
    return seconds


def _model(text: str, seconds: float | None) -> Workload:
    """Return the model that --model gives, with steps of `seconds` if that is not None."""
    parameters = parameter_count(text)
    if parameters is None:
        model = workload(text)
        return model if seconds is None else replace(model, seconds=seconds, time_source=GIVEN)
    if seconds is None:
        raise ConfigurationError(
            f"{parameters:,} parameters do not tell how long a step takes: measure one on a single "
            "worker, and add it as in --compute 250ms"
        )
    return Workload(f"{parameters:,} parameters", 1, seconds, square_layers(parameters))
