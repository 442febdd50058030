"""``python -m benchmarks``: runs the main benchmarks in sequence."""

from benchmarks import (
    bounds,
    capacity,
    claim_conflicts,
    claims,
    cluster,
    compiles,
    echo,
    idle,
    judging,
    judicator,
    million,
    startup,
    store,
)


def main() -> None:
    for module in (
        echo,
        bounds,
        judging,
        compiles,
        store,
        judicator,
        capacity,
        idle,
        million,
        cluster,
        claims,
        claim_conflicts,
        startup,
    ):
        print(f"== {module.__name__}")
        module.main()


if __name__ == "__main__":
    main()
