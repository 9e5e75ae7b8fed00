"""What the command lines of the measurements share."""

import argparse
import os
import re
import shutil
import signal
import sys


def program(name):
    if not (found := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"{name} is not an executable file")
    return os.path.abspath(found)


def positive(kind):
    def number(text):
        if not 0 < (value := kind(text)) < float("inf"):
            raise argparse.ArgumentTypeError("expected a number greater than 0")
        return value

    return number


def pattern(text):
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def isolate():
    """Removes the variables that would change settings or name another server, and cleans up after signals."""
    for name in [name for name in os.environ if name.startswith(("INFINICACHE_", "AWS_", "MINIO_"))]:
        print(f"ignoring {name}", file=sys.stderr)
        del os.environ[name]
    os.environ |= {"INFINICACHE_SECRET": os.urandom(16).hex(), "AWS_EC2_METADATA_DISABLED": "true"}
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
