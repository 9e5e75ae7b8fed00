"""Decides from pairs of rounds whether a build is slower."""

import dataclasses
import math
import statistics

# A row fails if it costs more than this many times as much.
LIMIT = 1.10

# The probability that the true median is below the lower end of the noise, and likewise above its upper end.
RISK = 0.025


@dataclasses.dataclass(frozen=True)
class Ratio:
    """The median cost of the new build against the old one, and the confidence interval of that median."""

    median: float
    least: float
    most: float

    @classmethod
    def of(cls, ratios: list[float]) -> "Ratio":
        """Needs no assumption about the noise, which on a shared machine has large outliers."""
        ordered = sorted(ratios)
        count = len(ordered)

        def risk(outside: int) -> float:
            return float(sum(math.comb(count, below) for below in range(outside + 1)) / 2**count)

        outside = max((outside for outside in range(count) if risk(outside) <= RISK), default=0)
        return cls(statistics.median(ordered), ordered[outside], ordered[-1 - outside])

    def is_worse(self, accepted: float) -> bool:
        """Returns whether it exceeds the limit beyond its noise, on top of an `accepted` ratio."""
        return self.least > LIMIT * accepted

    def is_doubtful(self, accepted: float) -> bool:
        """Returns whether more rounds could show that it is worse."""
        return self.median > LIMIT * accepted

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.least:.2f}-{self.most:.2f})"
