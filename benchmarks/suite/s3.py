"""The S3 gateway's throughput relative to MinIO and nginx, and the cost of a listing."""

import collections
import contextlib
import dataclasses
import http.client
import os
import random
import statistics
import time

from . import web
from .load import GIB, KIB, MIB, Bench, alternate, ratio
from .processes import Failed, Processes, reserve_port, until
from .servers import LOCAL, Cache, page

BUCKET, KEY_ID, SECRET = "measured", "measure", os.urandom(16).hex()
CONNECTIONS, PIECE, HOT, PAGE_KEYS = 8, 8 * MIB, 64 * MIB, 1000


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    work: str
    rival: str
    # The least acceptable ratio.
    bar: float
    size: int
    working_set: int
    flags: str


GET, PUT = f"--mix get -c {CONNECTIONS}", f"--mix set -c {CONNECTIONS}"
RANGES, PARTS = f"{GET} --range {PIECE}", f"--mix set --part-size {PIECE} --part-connections {CONNECTIONS}"
ROWS = [
    Row("get/100KiB", "GET of 100 KiB, uniform over 1 GiB", "MinIO", 2, 100 * KIB, GIB, GET),
    Row("get/1MiB", "GET of 1 MiB, uniform over 1 GiB", "MinIO", 1.5, MIB, GIB, GET),
    Row("get/8MiB", "GET of 8 MiB, uniform over 1 GiB", "MinIO", 1, 8 * MIB, GIB, GET),
    Row("get/ranges", "GET of ranges of 8 MiB, uniform over 1 GiB", "MinIO", 1, 128 * MIB, GIB, RANGES),
    Row("hot/1MiB", "GET of 1 MiB, hot", "nginx", 0.8, MIB, HOT, GET),
    Row("hot/8MiB", "GET of 8 MiB, hot", "nginx", 0.8, 8 * MIB, HOT, GET),
    Row("put/1MiB", "PUT of 1 MiB", "MinIO", 1, MIB, 256 * MIB, PUT),
    Row("put/10MiB", "PUT of 10 MiB", "MinIO", 1, 10 * MIB, 256 * MIB, PUT),
    Row("put/multipart", "multipart upload of 1 GiB, in parts of 8 MiB", "MinIO", 1, GIB, GIB, PARTS),
]
LISTING, LISTING_BAR = "list/page", 2


def s3_url(port):
    return f"s3://{KEY_ID}:{SECRET}@{LOCAL}:{port}/{BUCKET}"


def start_cache(processes, binary, settings="", memory="1GiB"):
    """Returns a cache that checks signatures, and its S3 port."""
    port, keys = reserve_port(), processes.folder / "keys"
    keys.write_text(f"{KEY_ID} {SECRET} {BUCKET}:write\n")
    # The old object, the parts and the new object of the multipart row must fit together.
    flags = ["--memory", memory, "--bucket", BUCKET + settings, "--s3-port", port, "--s3-keys-file", keys]
    return Cache(processes, binary, flags=flags), port


def start_minio(processes, options):
    port = reserve_port()
    (processes.folder / "minio" / BUCKET).mkdir(parents=True)
    variables = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    line = f"server minio --quiet --certs-dir certs --address {LOCAL}:{port}"
    processes.start([options.minio, *line.split()], **variables)
    until(lambda: page(f"{LOCAL}:{port}", "minio/health/cluster") == "", "MinIO")
    return s3_url(port)


def start_nginx(processes, options):
    address = f"{LOCAL}:{reserve_port()}"
    (root := processes.folder / "www").mkdir()
    web.start_nginx(processes, options.nginx, address, f"root {root}; dav_methods PUT DELETE; client_max_body_size 0;")
    return f"http://{address}"


def throughput(options, row):
    size = row.size // options.shrink if row.size == row.working_set else row.size
    keys = max(1, row.working_set // options.shrink // size)
    with Processes(options.tmpfs) as processes:
        rival = {"MinIO": start_minio, "nginx": start_nginx}[row.rival](processes, options)
        sides = {"infinicache": s3_url(start_cache(processes, options.binary)[1]), row.rival: rival}
        if options.before:
            sides = {"before": s3_url(start_cache(processes, options.before)[1]), **sides}

        def run(side, flags):
            flags = f"--size {size} --keys {keys} {row.flags} {flags}"
            return Bench(options.client, sides[side], flags).result()["bytes_per_second"]

        # The hot cache admits a value on its second read.
        reads = 3 if row.working_set == HOT else 0
        for side in sides:
            run(side, f"--warm-up-reads {reads} --warm-up 0s --requests 1")
        times = f"--warm-up {options.seconds * 250:.0f}ms -d {max(1, options.seconds * 1000):.0f}ms"
        length = "--warm-up 0s --requests 1" if row.flags == PARTS else times
        rates = collections.defaultdict(list)
        for number, side in alternate(list(sides), options.rounds):
            rates[side].append(run(side, f"--no-fill {length} --seed {number + 2}"))
    ratios = {side: ratio(rates["infinicache"], rates[side]) for side in sides}
    compared = {"ratio": ratios[row.rival], "before": ratios.get("before")}
    return {**dataclasses.asdict(row), "bytes_per_second": rates, **compared}


def page_seconds(port, starts):
    """Returns the median time of a full page of a listing, from random places."""
    times = []
    with contextlib.closing(http.client.HTTPConnection(LOCAL, port, timeout=60)) as connection:
        for start in random.choices(starts, k=50):
            began = time.perf_counter()
            connection.request("GET", f"/{BUCKET}?list-type=2&start-after={start}")
            document = connection.getresponse().read()
            times.append(time.perf_counter() - began)
            if document.count(b"<Key>") != PAGE_KEYS:
                raise Failed(f"expected {PAGE_KEYS} keys after {start}: {document[:300]!r}")
    return statistics.median(times)


def listing(options):
    """Compares two caches, so that a cost that grows with the keys of other buckets would show too."""
    counts, sides = [max(10_000, 1_000_000 // options.shrink), 10_000], {}
    with Processes(options.tmpfs) as processes:
        for side, count in enumerate(counts):
            cache, port = start_cache(processes, options.binary, ",public=true")
            flags = f"--prefix {BUCKET}/ --size 16 --keys {count} -c 16 --mix get --requests 1 --warm-up 0s"
            Bench(options.client, cache.entries["leader"][0], flags).result()
            sides[side] = port, sorted(map(str, range(count)))[:-PAGE_KEYS]
        seconds = [[], []]
        for _, side in alternate(list(sides), options.rounds):
            seconds[side].append(page_seconds(*sides[side]))
    return {"name": LISTING, "keys": counts, "seconds": seconds, "ratio": ratio(*seconds)}
