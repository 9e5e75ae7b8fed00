"""SVG plots of the results."""

import math
from html import escape

from .load import spread

BLUE, GREEN, ORANGE, PINK, GRID, INK = "#0072b2", "#009e73", "#d55e00", "#cc79a7", "#dddddd", "#222222"
SIDES = {
    "library": ("library", BLUE),
    "front": ("Redis clients through fronts", GREEN),
    "cluster": ("Valkey Cluster", PINK),
    "valkey": ("one Valkey", ORANGE),
}
WIDTH = 760


def svg(height, title, parts):
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        f' font-family="DejaVu Sans,Arial,sans-serif" font-size="12" fill="{INK}">',
        f'<title>{escape(title)}</title><rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="12" y="22" font-size="14" font-weight="bold">{escape(title)}</text>',
        *parts,
        "</svg>\n",
    ])


def text(x, y, words, anchor="start"):
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" text-anchor="{anchor}">{escape(words)}</text>'


def line(points, color, width=1):
    path = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="{width}"/>'


def dot(x, y, color):
    return f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{color}"/>'


def logarithmic(values, start, end):
    """Returns the powers of two that cover `values`, and a function from a value to its position."""
    low = math.floor(math.log2(min(values)))
    high = max(low + 1, math.ceil(math.log2(max(values))))
    ticks = [2.0**power for power in range(low, high + 1)]
    return ticks, lambda value: start + (math.log2(value) - low) / (high - low) * (end - start)


def ratios(title, rows):
    """Plots labeled ratios, each as its median and range."""
    ticks, x = logarithmic([0.5, 2, *(it for _, ratio in rows for it in ratio.values())], 390, WIDTH - 60)
    bottom = 44 + 20 * len(rows)
    parts = [text((390 + WIDTH - 60) / 2, bottom + 30, "median and range; above 1 is faster than Valkey", "middle")]
    for tick in ticks:
        parts.append(line([(x(tick), 38), (x(tick), bottom)], INK if tick == 1 else GRID))
        parts.append(text(x(tick), bottom + 12, f"{tick:g}" if tick >= 1 else f"1/{1 / tick:g}", "middle"))
    for number, (label, ratio) in enumerate(rows):
        y, color = 52 + 20 * number, BLUE if ratio["median"] >= 1 else ORANGE
        parts += [text(12, y, label), line([(x(ratio["least"]), y), (x(ratio["most"]), y)], color, 2)]
        parts += [dot(x(ratio["median"]), y, color), text(WIDTH - 12, y, f"{ratio['median']:.2f}", "end")]
    return svg(bottom + 44, title, parts)


def scaling(rows):
    """Plots total throughput against client hosts, in one panel for each data set."""
    link = rows[0]["link_mbit"]

    def links(row, side):
        return spread(rate * 8 / 1e6 / link for rate in row["bytes_per_second"][side])

    ticks, y = logarithmic([it for row in rows for side in SIDES for it in links(row, side).values()], 300, 64)
    parts = []
    for left, data, name in ((50, "uniform", "uniform keys of 1 MiB"), (430, "hot", "one hot key of 10 MiB")):
        _, x = logarithmic([1, 8], left + 15, left + 285)
        parts += [text(left + 150, 46, name, "middle"), text(left + 150, 332, "client hosts", "middle")]
        parts += [text(x(clients), 314, str(clients), "middle") for clients in (1, 2, 4, 8)]
        for tick in ticks:
            parts += [line([(left, y(tick)), (left + 300, y(tick))], GRID), text(left - 6, y(tick), f"{tick:g}", "end")]
        for number, (side, (_, color)) in enumerate(SIDES.items()):
            # Shifted a little, because equal results would hide each other.
            points = [(x(row["clients"]) + 4 * number - 6, links(row, side)) for row in rows if row["data"] == data]
            parts.append(line([(at, y(it["median"])) for at, it in points], color, 2))
            for at, it in points:
                parts += [line([(at, y(it["least"])), (at, y(it["most"]))], color), dot(at, y(it["median"]), color)]
    for left, (label, color) in zip((90, 190, 420, 570), SIDES.values()):
        parts += [dot(left, 358, color), text(left + 10, 358, label)]
    return svg(376, f"Total read throughput, in multiples of one host's link ({link} Mbit/s)", parts)
