"""``python -m benchmarks``: all of them, one after the other."""

from benchmarks import bounds, cluster, compiles, echo, idle, judging, manager, million, store


def main() -> None:
    for module in (echo, bounds, judging, compiles, store, manager, idle, million, cluster):
        print(f"== {module.__name__}")
        module.main()


if __name__ == "__main__":
    main()
