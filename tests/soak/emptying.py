"""Removes what the clients have left, and waits until the cache has no nodes and no bytes."""

import functools

from .content import MIB
from .journal import Journal
from .keys import flush
from .models import evict
from .protocols import s3_at
from .site import PROXIES, Site
from .usage import directory_bytes

# The longest way to zero: a page that `evict` did not know is dropped after --keep-unread (100 s), the mirror's
# responses 30 s later, and the nodes stop after --idle-window (10 s).
LIMIT = 180
# The store's log stays.
STORE_LOG_BYTES = 4 * MIB


def empty(site: Site, journal: Journal) -> None:
    """Deletes by name, as a user would. FLUSHALL would also remove whatever the cache has leaked."""
    s3 = s3_at(site.endpoints[PROXIES[1]])
    for bucket in ("plain", "kept", "ckpt"):
        journal.retry("S3 abort uploads", bucket, functools.partial(s3.abort_uploads, bucket))
        for name in journal.retry(f"S3 list {bucket}", bucket, functools.partial(s3.sizes, bucket)):
            if "/interrupted/" in name:
                journal.violation(f"{name} exists, although its upload was killed before the end of its input")
            journal.retry(f"S3 delete {bucket}", name, functools.partial(s3.delete, name))
    flush(site, journal, "ckpt")
    if left := sorted(site.write_back_origin.objects()):
        journal.violation(f"the origin still has deleted objects after a flush: {left[:10]}")
    evict(site, journal, "s3://models/", "s3://ckpt/")
    journal.wait("an empty cache", lambda: remains(site), LIMIT)


def remains(site: Site) -> str | None:
    """Describes what the cache still has, or returns None."""
    found = site.leader()
    if not found:
        return "no proxy leads"
    leader, report = found
    processes = site.processes(leader)
    if not any(process.role == "leader" for process in processes):
        return "the supervisor does not respond"
    figures = {
        "node processes": sum(process.role in ("memory", "disk") for process in processes),
        "objects": report["objects"],
        "bytes on nodes": sum(node["used"] for node in report["nodes"]),
        "bytes of backups": report["store"]["bytes"],
        "unflushed writes": sum(backlog["objects"] for backlog in report.get("write_back", [])),
        "bytes in the directory of the disks": directory_bytes(site.disks),
        "bytes in the store beyond its log": max(0, directory_bytes(site.store) - STORE_LOG_BYTES),
    }
    return ", ".join(f"{amount} {name}" for name, amount in figures.items() if amount) or None
