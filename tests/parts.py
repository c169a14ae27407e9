"""Splits the cases of `make test-full` into parts, each of which is a phase of a release.

`pytest --part=NAME` runs one part. A test belongs to the longest prefix of its id that is listed.
The empty prefix takes the rest, so every test is in exactly one part.
"""

# Each part should end within 45 minutes on two cores. .ci/run lists their names too.
PARTS = {
    "theory": ["tests/theory/"],
    "rates": ["tests/bench/rates/"],
    "bench": ["tests/bench/"],
    "methods": [
        "tests/mpiddl/architecture/",
        "tests/mpiddl/compression/",
        "tests/mpiddl/recipes/",
    ],
    "library": ["tests/mpiddl/"],
    "rules": ["tests/mpiddl_extras/claims/", "tests/mpiddl_extras/rules/"],
    "extras": ["tests/mpiddl_extras/"],
    # Each of these cases runs all of tests/mpi on its number of ranks.
    "mpi2": [f"tests/test_mpi.py::test_on_several_ranks[{ranks}]" for ranks in (1, 2)],
    "mpi3": ["tests/test_mpi.py::"],
    "mpi5": ["tests/test_mpi.py::test_on_several_ranks[5]"],
    "mpi8": ["tests/test_mpi.py::test_on_several_ranks[8]"],
    "freedoms": ["tests/test_mpi.py::test_the_longest_cases_on_eight_ranks"],
    "rest": [""],
}
PART_OF_PREFIX = {prefix: part for part, prefixes in PARTS.items() for prefix in prefixes}


def part_of(test: str) -> str:
    """Return the name of the part that runs the test with this id."""
    return PART_OF_PREFIX[max(filter(test.startswith, PART_OF_PREFIX), key=len)]
