"""python -m tests.recipe_claims         all claims; trains only the runs that are not stored
python -m tests.recipe_claims --again dgc    train the claims of one recipe again

Training needs Debian's dataset-fashion-mnist.
"""

import argparse
from functools import partial

from tests.recipe_claims.claims import CLAIMS, FOLLOW_UP, Verdict, judge, measures, read_claims
from tests.recipe_claims.runs import Store


def summary(verdict: Verdict) -> str:
    """Return one line for the terminal."""
    measured = measures(verdict.recipe.mean, verdict.baseline.mean)
    figures = [
        f"{name} {measured[name]:.4g} (limit {limit:g})"
        for name, limit in verdict.claim.limits.items()
    ]
    return f"{verdict.claim.name} {'MISSES' if verdict.missed else 'holds'}: {', '.join(figures)}"


def main() -> None:
    """Check the claims that the command line names, or else all."""
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("names", nargs="*", help="claims or recipes")
    parser.add_argument("--again", action="store_true", help="replace the stored runs")
    arguments = parser.parse_args()

    claims = read_claims()
    names = set(arguments.names)
    if unknown := names - set(claims) - {claim.recipe for claim in claims.values()}:
        parser.error(f"{CLAIMS.name} has no claim or recipe {', '.join(sorted(unknown))}")

    store = Store()
    run = partial(store.read_or_train, again=arguments.again)
    counted = []
    for claim in claims.values():
        if not names or names & {claim.name, claim.recipe}:
            verdict = judge(claim, run)
            print(summary(verdict), flush=True)
            if claim.group != FOLLOW_UP:
                counted.append(verdict)

    holding = sum(not verdict.missed for verdict in counted)
    print(f"{holding} of {len(counted)} claims hold; follow-ups to a miss are not counted")
    if not names:
        store.drop_unused()


if __name__ == "__main__":
    main()
