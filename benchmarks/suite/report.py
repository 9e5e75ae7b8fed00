"""Writes the results as Markdown, JSON and plots."""

import json
import statistics

from . import plots
from .load import MIB, size_name

DASH = "-"
WAYS = {"leader": "RESP", "follower": "follower", "front": "front", "library": "library"}
PLOTS = {
    "reads": ("Reads", ("hot", "follower", "front", "zipf", "library", "buffer")),
    "writes": ("Writes", ("replicated", "pipeline")),
    "sizes": ("Uniform keys over at most 256 MiB", ("resp", "stream")),
}


def label(row):
    count, unit = row["connections"], "task" if row["way"] == "library" else "connection"
    parts = [
        f"{WAYS[row['way']]} {row['operation'].upper()} {size_name(row['size'])}",
        {"zipf": "Zipf", "medium": ""}.get(row["data"], row["data"]),
        f"{count} {unit}{'s' * (count > 1)}",
        f"pipelines of {row['pipeline']}" * (row["pipeline"] > 1),
        f"batches of {row['batch']}" * (row["batch"] > 1),
        f"against WAIT {row['replicas']}" * (row["replicas"] > 0),
    ]
    return ", ".join(filter(None, parts))


def table(rows):
    """Formats dictionaries from heading to cell."""
    lines = [rows[0], ["---"] * len(rows[0]), *(row.values() for row in rows)]
    return "\n".join(f"| {' | '.join(map(str, line))} |" for line in lines)


def ranged(ratio):
    return "{median:.2f} ({least:.2f}-{most:.2f})".format(**ratio) if ratio else DASH


def verdict(bar, is_met):
    return f"{bar:g}, {'met' if is_met else '**missed**'}"


def mib(size):
    return DASH if size is None else f"{size / MIB:.0f}"


def throughput(row):
    ratios, hot, ours = row["ratios"], row["hot_cache"], row["resident"]["infinicache"]
    rates = {side: statistics.median(rounds) for side, rounds in row["requests_per_second"].items()}
    is_slower = "before" in ratios and ratios["before"]["median"] < 0.95
    return {
        "row": f"`{row['name']}`",
        "work": label(row),
        "data, MiB": mib(row["working_set"]),
        "ratio to Valkey": ranged(ratios["valkey"]),
        "bar": verdict(row["bar"], ratios["valkey"]["median"] >= row["bar"]) if row["bar"] else DASH,
        "ratio to before": ranged(ratios.get("before")) + " **slower**" * is_slower,
        "keys/s": f"{rates['infinicache']:,.0f}",
        "Valkey keys/s": f"{rates['valkey']:,.0f}",
        "hot cache, MiB": DASH if hot["bytes"] is None else f"{mib(hot['bytes'])} of {mib(hot['capacity'])}",
        "hit ratio": DASH if hot["hit_ratio"] is None else f"{hot['hit_ratio']:.2f}",
        "proxy, MiB": mib(ours["proxy"]),
        "nodes, MiB": mib(ours["nodes"]),
        "Valkey, MiB": mib(row["resident"]["valkey"]["valkey"]),
    }


def memory(row):
    def per_byte(side, part):
        return row["resident"][side][part] / row["working_set"]

    nodes = per_byte("infinicache", "nodes")
    return {
        "row": f"`{row['name']}`",
        "data, MiB": mib(row["working_set"]),
        "nodes": f"{nodes:.3f}",
        "bar": verdict(row["bar"], round(nodes, 2) <= row["bar"]),
        "nodes before": f"{per_byte('before', 'nodes'):.3f}" if "before" in row["resident"] else DASH,
        "proxy": f"{per_byte('infinicache', 'proxy'):.3f}",
        "one Valkey": f"{per_byte('valkey', 'valkey'):.3f}",
    }


def scaling(row):
    cells = {"row": f"`{row['name']}`", "rounds": len(row["cpu"]["library"])}
    for side in plots.SIDES:
        rate, cpu = statistics.median(row["bytes_per_second"][side]), statistics.median(row["cpu"][side])
        cells[f"{side}, MB/s (CPU)"] = f"{rate / 1e6:.0f} ({cpu:.0%})"
    for ours, ratios in row["ratios"].items():
        cells |= {f"{ours} / {theirs}": ranged(ratio) for theirs, ratio in ratios.items()}
    least = min(ratio["median"] for ratio in row["ratios"]["library"].values())
    return cells | {"bar for the library": verdict(row["bar"], least >= row["bar"]) if row["bar"] else DASH}


def failover(row):
    times = {name: f"{row[name]:.2f} s" for name in ("median", "worst")}
    return {"row": f"`{row['name']}`", "objects": f"{row['objects']:,}", **times, "counts": row["counts"]}


SECTIONS = {
    throughput: "Medians and ranges of the ratios in each alternation. Above 1 is faster. The hit ratio counts bytes."
    " Memory is resident, without the programs' own pages; the proxy's includes followers and fronts.",
    memory: "Resident bytes per byte of value.",
    scaling: "Total reads of all client hosts over limited links, and the CPU use of the whole machine."
    " A front that has the key in its hot cache uses no link, so CPU limits it.",
    failover: "The longest waits of the followers' clients.",
}


def write(results, folder):
    """Writes all files, and returns the Markdown."""
    results.get("throughput", []).sort(key=lambda row: row["position"])
    (folder / "results.json").write_text(json.dumps(results, indent=1) + "\n")
    parts = [f"# {results['infinicache']} and {results['valkey']} on {results['cores']} cores"]
    if results["shrink"] > 1:
        parts.append(f"A trial with 1/{results['shrink']} of the data.")
    parts += [f"Incomplete: {error}" for error in results["errors"]]
    for cells, explanation in SECTIONS.items():
        if rows := results.get(cells.__name__):
            parts += [f"## {cells.__name__.capitalize()}", explanation, table(list(map(cells, rows)))]
    markdown = "\n\n".join(parts) + "\n"
    (folder / "results.md").write_text(markdown)

    pictures = {"scaling": plots.scaling(results["scaling"]) if "scaling" in results else None}
    for name, (title, groups) in PLOTS.items():
        rows = [(label(it), it["ratios"]["valkey"]) for it in results.get("throughput", []) if it["group"] in groups]
        pictures[name] = plots.ratios(f"{title}: throughput relative to {results['valkey']}", rows) if rows else None
    for name, picture in pictures.items():
        # A plot from an earlier run must not pass for part of this one.
        (folder / f"{name}.svg").unlink(missing_ok=True)
        if picture:
            (folder / f"{name}.svg").write_text(picture)
    return markdown
