"""The rule by which `benchmarks/builds` calls a build slower."""

import random
import runpy

from harness import ROOT

Ratio = runpy.run_path(str(ROOT / "benchmarks/suite/comparison/verdict.py"))["Ratio"]

# The pairs of rounds after all attempts.
PAIRS = 30


def failures(true_ratio: float, accepted: float = 1.0) -> int:
    """Returns how many of 200 rows fail, if each round has a noise of 10 % and one in ten takes three times as long."""
    generator = random.Random(0)

    def cost() -> float:
        return generator.lognormvariate(0, 0.1) * (3 if generator.random() < 0.1 else 1)

    rows = ([true_ratio * cost() / cost() for _ in range(PAIRS)] for _ in range(200))
    return sum(Ratio.of(ratios).is_worse(accepted) for ratios in rows)


def test_equal_builds_pass() -> None:
    assert failures(1.0) == 0


def test_slower_build_fails_unless_its_cost_is_accepted() -> None:
    assert failures(1.3) > 180
    assert failures(1.3, accepted=1.3) == 0


def test_interval_has_the_ranks_of_a_sign_test() -> None:
    assert Ratio.of(list(range(1, 11))) == Ratio(5.5, 2, 9)
    assert Ratio.of(list(range(1, 31))) == Ratio(15.5, 10, 21)
    assert Ratio.of([1, 2]) == Ratio(1.5, 1, 2)
