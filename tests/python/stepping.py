"""Runs a program one file system call at a time, with a seccomp filter that needs no privileges."""

import contextlib
import ctypes
import fcntl
import os
import select
import socket
import struct
import subprocess
import time
from collections.abc import Callable
from typing import Any

from harness import TIMEOUT

# The calls that change a file system, with their numbers on x86-64 and on AArch64.
_CALLS = {
    "fchmod": (91, 52),
    "fchown": (93, 55),
    "flock": (73, 32),
    "fsync": (74, 82),
    "ftruncate": (77, 46),
    "linkat": (265, 37),
    "mkdir": (83, None),
    "mkdirat": (258, 34),
    "pwrite": (18, 68),
    "rename": (82, None),
    "renameat": (264, 38),
    "renameat2": (316, 276),
    "rmdir": (84, None),
    "unlink": (87, None),
    "unlinkat": (263, 35),
    "utimensat": (280, 88),
}
_ARCHITECTURE = ["x86_64", "aarch64"].index(os.uname().machine)
_NAMES = {number: name for name, numbers in _CALLS.items() if (number := numbers[_ARCHITECTURE])}
_OPENAT, _SECCOMP = [(257, 317), (56, 277)][_ARCHITECTURE]
_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_RECEIVE, _SEND = 0xC0502100, 0xC0182101
_NO_NEW_PRIVILEGES = 38

# What `on_call` may return, besides None for the real call, and an errno or 0 as the result of a skipped one.
KILL = -1


def _program() -> bytes:
    steps = [(_LOAD, 0, 0, 0)]
    steps += [(_IF_EQUAL, len(_NAMES) - at + 3, 0, number) for at, number in enumerate(_NAMES)]
    # Only an `openat` that creates a file counts. Its flags are its third argument.
    steps += [(_IF_EQUAL, 0, 2, _OPENAT), (_LOAD, 0, 0, 32), (_IF_ANY_BIT, 1, 0, os.O_CREAT)]
    steps += [(_RETURN, 0, 0, _ALLOW), (_RETURN, 0, 0, _NOTIFY)]
    return b"".join(struct.pack("HBBI", *step) for step in steps)


def run_stepwise(
    command: list[str], on_call: Callable[[str], int | None], **options: Any
) -> subprocess.CompletedProcess[str]:
    """Calls `on_call` with the name of each such call, before the call is made. The program must write little."""
    libc = ctypes.CDLL(None)
    program = ctypes.create_string_buffer(code := _program())
    ours, theirs = socket.socketpair()

    def confine() -> None:
        assert libc.prctl(_NO_NEW_PRIVILEGES, 1, 0, 0, 0) == 0
        listener = libc.syscall(_SECCOMP, 1, 8, struct.pack("HP", len(code) // 8, ctypes.addressof(program)))
        socket.send_fds(theirs, [b"1"], [listener])

    pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with ours, theirs, subprocess.Popen(command, preexec_fn=confine, **pipes, **options) as process:
        [listener] = socket.recv_fds(ours, 1, 1)[1]
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        deadline = time.monotonic() + TIMEOUT
        try:
            while process.poll() is None:
                assert time.monotonic() < deadline, command
                if any(event & select.POLLIN for _, event in poll.poll(5)) and not _serve(listener, on_call):
                    break
        finally:
            process.kill()
            output = process.communicate()
            os.close(listener)
    return subprocess.CompletedProcess(command, process.returncode, *output)


def _serve(listener: int, on_call: Callable[[str], int | None]) -> bool:
    """Answers one call, and returns whether the program is to go on."""
    notice = bytearray(80)
    try:
        fcntl.ioctl(listener, _RECEIVE, notice)
    except FileNotFoundError:
        # A signal has interrupted the call.
        return True
    id, _, _, number = struct.unpack_from("QIIi", notice)
    if (result := on_call(_NAMES.get(number, "openat"))) == KILL:
        return False
    with contextlib.suppress(FileNotFoundError):
        fcntl.ioctl(listener, _SEND, struct.pack("QqiI", id, 0, -(result or 0), result is None))
    return True
