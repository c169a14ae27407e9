"""The `advise` command: load the cluster and the model, and report on rank 0."""

import re
import sys
from dataclasses import replace
from math import isclose
from pathlib import Path
from typing import TYPE_CHECKING

from bench.harness.header import print_header
from bench.harness.network import resolve_network
from bench.harness.root import communicator, from_root, require_folder
from bench.output.console import open_console
from bench.output.ownership import json_keys
from bench.perfmodel.cluster import CPU_GAMMA, GPU_GAMMA, MEASURED, Cluster, bundled_clusters, read
from bench.perfmodel.cluster import is_file as is_network
from bench.perfmodel.workload import GIVEN, Workload
from mpiddl.errors import ConfigurationError
from mpiddl.stragglers import StragglerModel, stragglers
from mpiddl.system.validation import MAX_WORKERS, require_at_most
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.advise.model_files import GUESSED, is_file, load_workload
from mpiddl_extras.planning.advise.model_sizes import parameter_count, square_layers
from mpiddl_extras.planning.advise.options import INTERCONNECTS, AdviseOptions
from mpiddl_extras.planning.model.methods import Scenario, candidate_compressors
from mpiddl_extras.planning.model.ranking import Goal
lazy from bench.output.files import write
lazy from mpiddl_extras.planning.advise.accuracy import MODEL_ERRORS, PREDICTION_ERRORS, describe
lazy from mpiddl_extras.planning.advise.answer import show_answer, show_plain_alternatives
lazy from mpiddl_extras.planning.advise.table import show

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

DEFAULT_BUS = "pcie4"  # of --gpus on a network that names none; not every node has NVLink
SHAPES_WARNING = (
    "warning: with shapes alone, the step's time is a guess, and far too short for convolutions "
    "or sequences: give the measured seconds with --compute"
)


def advise(options: AdviseOptions) -> None:
    """Print the recommendation on rank 0; other ranks only help to measure the network."""
    with communicator() as comm:
        require_folder(comm, options.out, {"advice.json": json_keys("cluster advised plain")})
        cluster = _cluster(comm, options.network)
        setting = from_root(comm, lambda: scenario_of(options, cluster))
        if options.verbose:
            print_header(comm)
        if comm.rank != 0:
            return
    goal = None if options.epsilon is None else Goal(options.epsilon, options.noise)
    advice = Advice(setting, goal)
    console = open_console()
    if setting.workload.time_source == GUESSED:
        print(SHAPES_WARNING, file=sys.stderr)
    show_answer(console, advice)
    if options.verbose:
        show_plain_alternatives(console, advice)
        show(console, advice)
    console.print(f"\n{describe(PREDICTION_ERRORS)}", markup=False, soft_wrap=True)
    if options.out is not None:
        errors = {"prediction_error": PREDICTION_ERRORS, "model_error": MODEL_ERRORS}
        write(options.out / "advice.json", advice.as_dict() | errors)
        console.print(f"written to {options.out}: advice.json", markup=False, soft_wrap=True)


def _cluster(comm: MPICommunicator, text: str) -> Cluster:
    """Return the cluster named by `text`; a plain network gets one worker per node."""
    text = INTERCONNECTS.get(text, text)
    path = Path(text) if is_network(text) else bundled_clusters().get(text)
    if path is not None:
        return from_root(comm, lambda: read(path))
    network = resolve_network(comm, text)
    if text == "ib100":
        return Cluster(network.name, network.network, protocol="infiniband", gbit=100)
    nodes = comm.size if text == MEASURED else Cluster.nodes
    has_own_gamma = text == MEASURED or text.count(",") == 2  # ALPHA,BETA,GAMMA
    return Cluster(network.name, network.network, nodes=nodes, has_own_gamma=has_own_gamma)


def scenario_of(options: AdviseOptions, cluster: Cluster) -> Scenario:
    """Build the setting; workers are GPUs unless --device or the network's gamma says otherwise."""
    link = cluster.link
    if options.worker_device == "cpu":
        link = replace(link, gamma=CPU_GAMMA)
    elif options.worker_device or (link.gamma == CPU_GAMMA and not cluster.has_own_gamma):
        link = replace(link, gamma=GPU_GAMMA)
    cluster = _resized(options, replace(cluster, link=link))

    model = _model(options.model, _given_seconds(options))
    compute_times = _straggler_model(options.stragglers or "constant", model.seconds)
    return Scenario(model, cluster, tuple(candidate_compressors(model.layout)), compute_times)


def _resized(options: AdviseOptions, cluster: Cluster) -> Cluster:
    """Return `cluster` with the sizes that --nodes and --gpus give."""
    nodes = options.nodes or cluster.nodes
    if options.network == "nvlink":
        if options.nodes not in (None, 1):
            raise ConfigurationError(
                f"NVLink joins the GPUs of one node, but --nodes is {nodes}: count them with "
                "--gpus, or give the link between nodes, as in --network a100-roce or a cluster "
                'file with bus = "nvlink3"'
            )
        nodes = 1
    if options.gpus is None:
        return replace(cluster, nodes=nodes)

    require_at_most(nodes * options.gpus, MAX_WORKERS, "workers")
    bus = cluster.bus or (DEFAULT_BUS if options.gpus > 1 else "")
    return replace(cluster, nodes=nodes, gpus=options.gpus, bus=bus)


def _omits_seconds(text: str) -> bool:
    """Return whether a value of --stragglers leaves the time of a step open."""
    mean = stragglers.parameters(text.partition(":")[0]).get("mean")
    is_required = mean is not None and mean.default is mean.empty
    return is_required and "mean" not in stragglers.given_options(text)


def _straggler_model(text: str, default_seconds: float | None = None) -> StragglerModel:
    """Parse a value of --stragglers, whose steps take `default_seconds` unless it has a time."""
    given = [default_seconds] if _omits_seconds(text) else []
    try:
        model: StragglerModel = stragglers.parse(text, *given)
    except ConfigurationError as error:
        # The library's examples have steps of 1 ms, which would replace those of the model.
        message = re.sub(r"(for example \w+:)1e-3,?", r"\1", str(error))
        raise ConfigurationError(message.removesuffix(":")) from error
    return model


def _given_seconds(options: AdviseOptions) -> float | None:
    """Return the time of a step that --compute or --stragglers gives, if any."""
    if not options.stragglers or _omits_seconds(options.stragglers):
        return options.compute
    seconds = _straggler_model(options.stragglers).mean
    if options.compute is not None and not isclose(options.compute, seconds):
        raise ConfigurationError(
            f"--compute gives a step {options.compute:g} s, but --stragglers gives it "
            f"{seconds:g} s: omit --compute, or make them equal"
        )
    return seconds


def _listed_model(text: str) -> Workload:
    """Return a built-in model or that of a file; a refusal says how to do without the file."""
    try:
        return load_workload(text)
    except ConfigurationError as error:
        if not is_file(text):
            raise
        raise ConfigurationError(
            f"{str(error).rstrip('.')}. Or give the number of parameters, as in --model 350M "
            "--compute 400ms."
        ) from error


def _model(text: str, seconds: float | None) -> Workload:
    """Return the model that --model gives, with steps of `seconds` if that is not None."""
    parameters = parameter_count(text)
    if parameters is None:
        model = _listed_model(text)
        return model if seconds is None else replace(model, seconds=seconds, time_source=GIVEN)
    if seconds is None:
        raise ConfigurationError(
            f"{parameters:,} parameters do not tell how long a step takes: measure one on a single "
            "worker, and add it as in --compute 250ms"
        )
    return Workload(f"{parameters:,} parameters", 1, seconds, square_layers(parameters))
