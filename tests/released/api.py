"""Reads and extends api.json, the merged snapshot of all released APIs.

releases   the versions that it covers
flags      the flags of each command, and each choice of a value as `--flag=choice`
losses     the final losses of a few deterministic runs
names      for each module and public name, every list of parameters that a release had;
           `*x` is keyword-only, and `x=` has a default. It includes the members of results' classes
tables     for each kind of name that users type, such as recipes, the names and their options
results    for each object that a public call returns, its attributes or keys

A release only adds to it. Where two releases disagree on a loss, the earlier one stays.
"""

import inspect
import json
import pkgutil
import re
import runpy
import subprocess
import sys
from pathlib import Path

import mpiddl
from tests.launcher import HANG, ROOT, environment
from tests.released import vocabulary

SNAPSHOT = Path(__file__).with_name("api.json")
FLAG = re.compile(r"(?:^ +|, )(--[a-z][\w-]*)", re.MULTILINE)
CHOICE = re.compile(r"^  (--[a-z][\w-]*=\S+)$", re.MULTILINE)  # as PRINT_HELP adds it
PRINT_HELP = """
import argparse, contextlib, io, json, runpy, sys

def add_argument(formatter, action, add=argparse.HelpFormatter.add_argument):
    for flag in action.option_strings:
        for choice in action.choices or ():
            print(f"  {flag}={choice}")
    add(formatter, action)
argparse.HelpFormatter.add_argument = add_argument

texts = {}
for command in sys.argv[1:]:
    module, *arguments = command.split()
    sys.argv[1:] = [*arguments, "--help"]
    with contextlib.redirect_stdout(io.StringIO()) as text, contextlib.suppress(SystemExit):
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    texts[command] = text.getvalue()
print(json.dumps(texts))
"""


def load():
    return json.loads(SNAPSHOT.read_text("utf-8"))


def save(snapshot):
    """Write one name on each line, so that a diff shows what a release adds."""
    text = json.dumps(snapshot, indent=1, sort_keys=True)
    text = re.sub(r"\[\n[^]]*]", lambda found: json.dumps(json.loads(found[0])), text)
    SNAPSHOT.write_text(text + "\n", "utf-8")


def merged(earlier, later):
    """Return the union of two snapshots, or of two of their parts."""
    if isinstance(earlier, dict):
        common = {key: merged(earlier[key], later[key]) for key in earlier.keys() & later.keys()}
        return earlier | later | common
    if isinstance(earlier, list):
        return list(dict.fromkeys(earlier + later))
    return earlier


def current():
    """Return the snapshot of this checkout."""
    from bench.cli import COMMANDS

    commands = {*load()["flags"], *(f"mpiddl.bench {name}" for name in COMMANDS)}
    results = {}
    names = public_names()
    for label, result in vocabulary.results():
        results[label] = vocabulary.readable_names(result)
        names = merged(names, class_members(result))

    return {
        "releases": [mpiddl.__version__],
        "flags": flags_of(sorted(commands)),
        "names": names,
        "tables": {kind: entries_of(table) for kind, table in vocabulary.tables().items()},
        "results": results,
    }


def entries_of(table):
    """Return the names in a table, with the options of each."""
    return {name: _signatures(table[name]) for name in table}


def class_members(result):
    """Return the members of a result's class as part of `names`, which needs no call to check."""
    cls = type(result)
    members = {
        f"{cls.__name__}.{name}": _signatures(getattr(cls, name, None))
        for name in sorted(vocabulary.members_of(cls) & set(dir(result)))
    }
    return {cls.__module__: members} if members else {}


def flags_of(commands):
    """Return the flags in the --help of each command. One process imports everything once."""
    texts = subprocess.check_output(
        [sys.executable, "-W", "ignore::RuntimeWarning:runpy", "-c", PRINT_HELP, *commands],
        cwd=ROOT,
        env=environment() | {"COLUMNS": "80"},  # the width at which the releases were read
        timeout=HANG,
    )
    return {
        command: sorted({*FLAG.findall(text), *CHOICE.findall(text)})
        for command, text in json.loads(texts).items()
    }


def public_names():
    """Return the names and members that docs/api.md lists, with their parameters."""
    page = runpy.run_path(str(ROOT / "docs/scripts/api.py"))
    listed = [("mpiddl.rules", name) for name in page["shipped_rules"]()]
    for _, module, name, members in page["supported"]():
        entry = "\n".join(page["entry"](module, name, members))
        shown = re.findall(r"^- `(\w+)", entry.partition("\nMembers:")[2], re.MULTILINE)
        listed.append((module, name))
        listed += [(module, f"{name}.{member}") for member in shown]

    names = {}
    for module, name in listed:
        names.setdefault(module, {})[name] = _signatures(pkgutil.resolve_name(f"{module}:{name}"))
    return names


def _signatures(value):
    if not (inspect.isfunction(value) or inspect.ismethod(value) or inspect.isclass(value)):
        return []
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # an exception class has none
        return []

    words = []
    for parameter in parameters:
        if parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            prefix = "*" if parameter.kind is parameter.KEYWORD_ONLY else ""
            suffix = "" if parameter.default is parameter.empty else "="
            words.append(prefix + parameter.name + suffix)
    return [" ".join(words)]
