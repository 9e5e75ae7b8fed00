"""Prints the size of a directory, and what each of some processes uses, as JSON.

    usage.py DIRECTORY PID...

This is a program of its own because it makes thousands of system calls. In the test's process, each of them would
wait for the clients' threads to release the GIL, and a sample would take many seconds on a busy machine.
"""

import contextlib
import json
import os
import stat
import sys


def process_usage(pid: str) -> dict[str, int]:
    """Raises OSError or KeyError if the process has exited."""
    with open(f"/proc/{pid}/status") as lines:
        status = dict(line.partition(":")[::2] for line in lines)
    descriptors = [entry.path for entry in os.scandir(f"/proc/{pid}/fd")]
    unlinked = {}
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            file = os.stat(descriptor)
            # A disk node's file has no name, so no directory shows its size.
            if stat.S_ISREG(file.st_mode) and file.st_nlink == 0 and "memfd:" not in os.readlink(descriptor):
                unlinked[file.st_dev, file.st_ino] = file.st_blocks * 512
    return {
        # Without the program's own pages, which the kernel loads and drops as it likes.
        "memory": sum(int(status[field].split()[0]) for field in ("RssAnon", "RssShmem", "VmSwap")) << 10,
        "descriptors": len(descriptors),
        "threads": int(status["Threads"]),
        "disk": sum(unlinked.values()),
    }


def directory_bytes(directory: str | os.PathLike[str]) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_size
    return total


def main() -> None:
    directory, *pids = sys.argv[1:]
    processes = {}
    for pid in pids:
        with contextlib.suppress(OSError, KeyError):
            processes[pid] = process_usage(pid)
    json.dump({"directory": directory_bytes(directory), "processes": processes}, sys.stdout)


if __name__ == "__main__":
    main()
