"""The table of what the package `mpiddl_extras` adds. Each part is imported when it is used."""

from importlib import import_module
from typing import Any

from mpiddl.errors import ConfigurationError
from mpiddl.system.packages import INSTALL_ROOT, import_own_packages, package_error

PACKAGE = "mpiddl_extras"
MISSING = f"this needs the package {PACKAGE}, which is missing: reinstall mpiddl"
PARTS = {  # MODULE or MODULE:NAME in that package
    "launch": "launch.command:main",
    "theory prove": "rules.commands.prove.command:main",
    "theory show": "claims.show:main",  # adds rules, variants and claims to the theorems
    "theory ask, check": "logs.cli",
    "bench --only bounds": "rules.commands.bounds.command:check_bounds",
    "bench --claims": "experiments",
    "bench rule": "rules.commands.rule.command:rule",
    "bench rule options": "rules.commands.rule.options:RuleOptions",
    "bench advise": "planning.advise.command:advise",
    "bench advise options": "planning.advise.options:AdviseOptions",
    "bench survey": "planning.survey.command:survey",
    "bench survey options": "planning.survey.options:SurveyOptions",
    "bench links": "measuring.links.command:links",
    "bench links options": "measuring.links.options:LinksOptions",
    "bench machine": "measuring.machine.command:machine",
    "bench machine options": "measuring.machine.options:MachineOptions",
    "bench peers": "measuring.peers.command:peers",
    "bench peers options": "measuring.peers_options:PeersOptions",
    "bench speed": "measuring.speed.command:speed",
    "bench speed options": "measuring.speed.options:SpeedOptions",
    "bench sweep with PyTorch": "pytorch.problem.seeding:seeded",
    "the grader's theorem": "api:theory_of",
}
# The modules that train: their classes are built in, and their lines are not the user's.
LIBRARY_PREFIXES = ("mpiddl.", *(f"{PACKAGE}.{x}" for x in ("pytorch", "launch", "rules.runtime")))


def are_installed() -> bool:
    """Return whether the package lies beside `mpiddl`."""
    return (INSTALL_ROOT / PACKAGE / "__init__.py").is_file()


def why_unavailable() -> str | None:
    """Return an error message if the package is missing, or a user's file hides it."""
    return package_error(PACKAGE) if are_installed() else MISSING


def require() -> None:
    """Raise ConfigurationError unless the package can be imported."""
    if reason := why_unavailable():
        raise ConfigurationError(reason)


def load(part: str) -> Any:
    """Import one of PARTS, even beside a user's file with the package's name."""
    import_own_packages([PACKAGE])
    require()
    module, _, name = PARTS[part].partition(":")
    found = import_module(f"{PACKAGE}.{module}")
    return getattr(found, name) if name else found
