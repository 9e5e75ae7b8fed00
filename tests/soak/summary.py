"""Formats the tables at the end of a run."""

from collections.abc import Mapping, Sequence

from .content import MIB
from .journal import Journal
from .logs import Logs
from .monitor import Life
from .site import MEMORY_CONTENT_BYTES
from .trends import FULL_LIFE, Resource, Trend, Verdict

Trends = Mapping[tuple[Life, Resource], Trend]


def table(header: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    cells = [list(header), *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)


def medians(resource: Resource, trend: Trend) -> str:
    return " ".join(f"{median / resource.unit:.0f}" for median in trend.medians)


def operations(journal: Journal) -> str:
    rows = [
        (kind, tally.operations, tally.failed_attempts, f"{tally.longest:.1f}", f"{tally.longest_unexcused:.1f}")
        for kind, tally in sorted(journal.tallies.items())
    ]
    return table(("operation", "count", "failed attempts", "longest s", "unexcused s"), rows)


def counts(journal: Journal, counters: Mapping[str, int]) -> str:
    rows: list[tuple[str, object]] = [
        (f"MiB {name.removeprefix('bytes ')}", amount // MIB) if name.startswith("bytes ") else (name, amount)
        for name, amount in sorted(journal.counts.items())
    ]
    new_bytes = journal.counts["bytes written"] + journal.counts["bytes published at origins"]
    rows.append(("new content, in multiples of the memory", f"{new_bytes / MEMORY_CONTENT_BYTES:.1f}"))
    rows += [(f"the leaders' {name}", amount) for name, amount in sorted(counters.items())]
    return table(("what", "count"), rows)


def trends(judged: Trends) -> str:
    """Shows the longest life of each role, and each life with a trend."""
    longest: dict[str, Life] = {}
    for (life, _), _trend in sorted(judged.items(), key=lambda item: item[1].seconds):
        longest[life.process.role] = life
    rows = [
        (
            life.process.role,
            life.process.name,
            f"{it.seconds:.0f}",
            resource.name,
            medians(resource, it),
            it.verdict.value,
        )
        for (life, resource), it in sorted(judged.items(), key=lambda item: item[0][0].process.role)
        if life in longest.values() or it.verdict is Verdict.RISING
    ]
    text = table(("role", "process", "life s", "resource", "medians after warm-up", "trend"), rows)
    if unjudged := roles_without_full_life(judged):
        text += f"\nToo short to judge a slow leak, which takes a life of {FULL_LIFE} s: {', '.join(unjudged)}."
    return text


def roles_without_full_life(judged: Trends) -> list[str]:
    roles = {life.process.role for life, _ in judged}
    return sorted(roles - {life.process.role for (life, _), trend in judged.items() if trend.seconds >= FULL_LIFE})


def events(logs: Logs) -> str:
    lines = [f"{count} x {name}\n    {logs.examples[name][:400]}" for name, count in sorted(logs.unexpected.items())]
    return "\n".join(["Unexpected WARN and ERROR events, each with its first line:", *(lines or ["none"])])
