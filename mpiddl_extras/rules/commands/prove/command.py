"""`python -m mpiddl theory prove`."""

import json
import os
import re
import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from textwrap import fill
from typing import Any

from bench.inputs import plugins
from mpiddl.errors import ConfigurationError
from mpiddl.rules import SHIPPED
from mpiddl.system.inputs.errors import escaped, file_error
from mpiddl.system.saving import is_stream, save_text, why_unwritable
from mpiddl.system.signatures import signature
from mpiddl_extras.logs.constants import number
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.commands.prove.heartbeat import heartbeat
from mpiddl_extras.rules.commands.prove.migrate import proved_name, upgrade
from mpiddl_extras.rules.prover import saved
from mpiddl_extras.rules.prover.result import ANY_MU, STRONGLY_CONVEX, RuleProof
from mpiddl_extras.rules.runs.candidates import names_shipped_rule
from mpiddl_extras.rules.runs.loading import SURVEY, Graphs, make_rule, require_valid, rules_of
from mpiddl_extras.rules.runs.named import NamedRule, names_variant, require_own_parts
from mpiddl_extras.rules.runs.prove import (
    OPTIONS,
    CertificateRejected,
    checked_options,
    named_rule_for,
    positive_number,
    prove_or_check,
    prove_rule,
    trial_setting,
    unused_options,
)
from mpiddl_extras.rules.runtime.isolation import RuleFunction

WIDTH = 100  # of the printed assumptions
NUMBERS = re.compile(r"-?[\d.][-+\d.,/e ]*")


def main(argv: Sequence[str]) -> int:
    """Run the command; return 0 if every rule has a proof, 1 if not, and 2 for bad input."""
    try:
        return _run(argument_parser().parse_args(_with_joined_interval(argv)))
    except ConfigurationError as error:
        print(f"theory prove: {error}", file=sys.stderr)
        return 2


def argument_parser() -> ArgumentParser:
    """Return the parser of the words after `prove`."""
    parser = ArgumentParser(
        prog="python -m mpiddl theory prove",
        description="Prove that rules converge, up to a floor, on all smooth losses of a class.",
        epilog="Exit status: 0 all are proved, 1 a rule has no proof or a certificate is rejected, "
        "2 bad input.",
    )
    parser.add_argument(
        "file",
        nargs="?",
        type=Path,
        metavar="FILE",
        help="a file of rules, a shipped rule, a recipe or a variant string; default: the survey's",
    )
    parser.add_argument(
        "--rule", action="append", default=[], metavar="NAME", help="only this one; repeatable"
    )

    # The setting of the theorem.
    parser.add_argument(
        "--losses",
        metavar="CLASS",
        help="nonconvex, pl (Polyak-Lojasiewicz), convex or strongly-convex (the default)",
    )
    parser.add_argument("--L", "-L", type=number, help="smoothness of each loss (default: 1)")
    parser.add_argument(
        "--mu",
        type=_number_or_any,
        help="strong convexity of each loss, or 0, or any for a formula in mu (default: 0.1)",
    )
    parser.add_argument(
        "--lr", "--step-size", type=number, help="step size (default: half of the largest proved)"
    )
    parser.add_argument("--workers", type=int, metavar="N", help="default: 4")
    parser.add_argument("--graph", help="of worker.mix (default: ring,gamma=0.5)")
    parser.add_argument(
        "--eigenvalues",
        type=_numbers,
        metavar="LOW,HIGH",
        help="in place of --graph: any number of workers, and every symmetric mixing matrix whose "
        "eigenvalues besides 1 are in this interval, such as 0,2/3",
    )
    parser.add_argument("--compressor", help="of worker.compress (default: topk:0.25)")
    parser.add_argument(
        "--dimension", type=int, metavar="D", help="parameters, for a quantizer (default: 32)"
    )

    certificates = parser.add_mutually_exclusive_group()
    certificates.add_argument("--save", type=Path, metavar="JSON", help="write the certificates")
    certificates.add_argument(
        "--check",
        type=Path,
        metavar="JSON",
        help="check saved certificates without a solver; their options are the defaults",
    )
    return parser


def _with_joined_interval(argv: Sequence[str]) -> list[str]:
    """Attach the ends to `--eigenvalues`, since argparse takes a value like -1/3 for an option."""
    joined: list[str] = []
    for argument in argv:
        if joined and joined[-1].startswith("--eigenvalues") and NUMBERS.fullmatch(argument):
            joined[-1] += f",{argument}" if "=" in joined[-1] else f"={argument}"
        else:
            joined.append(argument)
    return joined


def _number_or_any(text: str) -> float | str:
    try:
        return text if text == ANY_MU else number(text)
    except ValueError:
        raise ArgumentTypeError(f"{text!r} is neither a number nor the word any") from None


def _numbers(text: str) -> tuple[float, ...]:
    try:
        return tuple(number(end) for end in text.strip("()[]").replace(",", " ").split())
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from None


def _run(arguments: Namespace) -> int:
    status = 0
    certificates = []
    common: dict[str, tuple[str, ...]] = {}  # the assumptions of each class of losses
    for proof in _proofs(arguments):
        if isinstance(proof, CertificateRejected):
            print(escaped(str(proof)), flush=True)
            status = 1
            continue

        proof.notes += unused_options(proof, mu=arguments.mu, graph=arguments.graph)
        _print_proof(proof)
        status |= bool(proof.reason)
        if proof.certificate:
            certificates.append(proof.certificate)
        if proof.common_assumptions:
            for_any_mu = " and any mu" if proof.mu == ANY_MU else ""
            common[f"{proof.losses} losses{for_any_mu}"] = proof.common_assumptions

    for losses, sentences in common.items():
        proofs = "every proof" if len(common) == 1 else f"every proof for {losses}"
        print(f"\nAssumptions of {proofs}:", *map(_item, sentences), sep="\n")
    if arguments.check and not status:
        print("\nThe certificates pass the exact check.")
    if arguments.save and certificates:
        save_text(arguments.save, json.dumps(certificates) + "\n", follow_link=True)
    sys.stdout.flush()
    return status


def _print_proof(proof: RuleProof) -> None:
    """Print the theorem, the assumptions that other rules do not share, and the notes."""
    with heartbeat(f"trying {proof.rule} on quadratics"):
        lines = proof.lines()

    print("\n  ".join(map(escaped, lines)))
    for sentence in proof.assumptions:
        if sentence not in proof.common_assumptions:
            print(_item(sentence))
    for note in proof.notes:
        print(_item(note, marker="Note:"))
    sys.stdout.flush()


def _item(sentence: str, marker: str = "-") -> str:
    return fill(escaped(sentence), WIDTH, initial_indent=f"  {marker} ", subsequent_indent="    ")


class _Rules:
    """The rules that the command line names, and the `wanted` ones among them."""

    def __init__(self, arguments: Namespace) -> None:
        self._file = arguments.file
        self._typed_parts = arguments.graph, arguments.compressor
        self._named: dict[str, NamedRule] = {}
        self.wanted = arguments.rule
        if names_shipped_rule(self._file):
            self.wanted = [str(self._file), *self.wanted]
            self._file = None

        self.path = self._file or SURVEY
        self._module = plugins.execute(self.path, plugins.read_source(self.path))
        self.step_size = None if arguments.lr is None else positive_number("lr", arguments.lr)

    def load(self, options: Mapping[str, Any], names: list[str]) -> dict[str, RuleFunction]:
        """Return the rules of the file. Without a file, `names` are shipped rules or variants."""
        setting = trial_setting(options, self.step_size)
        graphs = Graphs(options["graph"])
        compressor = options["compressor"]
        with heartbeat("trying the rules for some rounds"):
            if self._file or not names:
                found = rules_of(self._module, setting, graphs, compressor)
                if self._file:
                    return {rule.name: rule.function for rule in found}
                names = [rule.name for rule in found]

            self._named = {name: named_rule_for(name, options) for name in names}
            functions = {name: named.function for name, named in self._named.items()}
            for name, function in functions.items():
                require_valid(make_rule(name, function, setting, graphs, compressor), setting)
        return functions

    def require_own_parts(self) -> None:
        """Refuse a --graph or a --compressor that none of the loaded rules would use."""
        require_own_parts([*self._named.values()], *self._typed_parts, are_typed=True)

    def prove(
        self,
        name: str,
        function: RuleFunction,
        options: Mapping[str, Any],
        given: Mapping[str, Any] | None,
    ) -> RuleProof:
        """Prove a loaded rule, or check its `given` certificate, which has its own step size."""
        named = self._named.get(name, NamedRule(name, notes=()))
        step_size = self.step_size or (None if given else named.step_size)
        proof = prove_or_check(name, function, options, step_size, given)
        proof.notes += named.notes_at(proof.step_size if proof.step_size > 0 else step_size)
        return proof


def _proofs(arguments: Namespace) -> Iterator[RuleProof | CertificateRejected]:
    if arguments.save:
        _require_replaceable(arguments.save)
    rules = _Rules(arguments)
    given = {name: value for name in OPTIONS if (value := getattr(arguments, name)) is not None}
    if arguments.check:
        return _checked_proofs(rules, given, arguments.check)
    return _new_proofs(rules, given)


def _new_proofs(rules: _Rules, given: dict[str, Any]) -> Iterator[RuleProof]:
    """Search with the `given` options, and the defaults of `prove_rule` for the others."""
    defaults = {name: signature(prove_rule).parameters[name].default for name in OPTIONS}
    options = checked_options(**defaults | given)
    functions = rules.load(options, rules.wanted)
    rules.require_own_parts()

    for name in _chosen(list(functions), rules.wanted, rules.path):
        with heartbeat(f"proving {name}"):
            proof = rules.prove(name, functions[name], options, given=None)
        yield proof


def _checked_proofs(
    rules: _Rules, given: dict[str, Any], path: Path
) -> Iterator[RuleProof | CertificateRejected]:
    """Check a file of certificates, each with its own options unless others are `given`."""
    certificates = _read_certificates(path)
    chosen = _chosen([entry["rule"] for entry in certificates], rules.wanted, path)

    for certificate in certificates:
        name = certificate["rule"]
        if name not in chosen:
            continue
        recorded = {"losses": STRONGLY_CONVEX} | certificate["options"]
        options = checked_options(**{option: recorded.get(option) for option in OPTIONS} | given)
        name = proved_name(name, options["dimension"])
        is_named = name.partition(":")[0] in SHIPPED or names_variant(name)
        functions = rules.load(options, [name] if is_named else [])

        try:
            if name not in functions:
                raise CertificateRejected(
                    f"the certificate is for {name}, which {rules.path} lacks"
                )
            with heartbeat(f"checking {name}"):
                proof = rules.prove(name, functions[name], options, certificate)
            yield proof
        except CertificateRejected as error:
            yield error


def _chosen(names: list[str], wanted: list[str], path: Path) -> list[str]:
    for name in wanted:
        if name not in names:
            raise file_error(
                path, None, f"it has no rule {name}", f"Choose from {', '.join(names)}"
            )
    return wanted or names


def _read_certificates(path: Path) -> list[dict[str, Any]]:
    text = plugins.read_source(path)
    try:
        content = json.loads(text)
        certificates = content if isinstance(content, list) and content else [content]
        for certificate in certificates:
            saved.options_of(certificate)
    except (ValueError, RecursionError, RejectedError) as error:
        cause = str(error) if isinstance(error, RejectedError) else "it is not JSON"
        raise file_error(path, None, cause, "Write one with theory prove --save") from None
    return [*map(upgrade, certificates)]


def _require_replaceable(path: Path) -> None:
    """Fail before the search, and never overwrite anything but certificates."""
    remedy = "Choose another file with --save"
    if reason := why_unwritable(path, follow_link=True):
        raise ConfigurationError(f"--save {escaped(reason)}")
    if is_stream(path) or is_stream(Path(os.path.realpath(path))):  # reading it could wait forever
        return
    if path.is_symlink() or path.is_file() and path.stat().st_size:
        try:
            _read_certificates(path)
        except ConfigurationError:
            raise file_error(path, None, "it exists, and holds no certificates", remedy) from None
