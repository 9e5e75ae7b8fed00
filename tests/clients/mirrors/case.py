"""The base class of the tests."""

import contextlib
import hashlib
import re
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .cache import Cache
from .clients import hub_client, take_files
from .system import Sandbox, until


def summary(content):
    """Replaces bytes with their length and hash, to keep the message of a failure short."""
    if isinstance(content, dict):
        return {name: summary(it) for name, it in content.items()}
    if isinstance(content, set):
        return set(map(summary, content))
    return f"{len(content)} bytes, {hashlib.sha256(content).hexdigest()}"


def together(count, action):
    """Calls `action` with each number below `count`, all at once."""
    barrier = threading.Barrier(count)

    def run(number):
        barrier.wait()
        return action(number)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


class Case(unittest.TestCase):
    def setUp(self):
        self.sandbox = self.enterContext(Sandbox())

    def start(self, *flags, **options):
        """Starts `self.cache`. Its warnings are printed after the test."""
        cache = self.cache = Cache(self.sandbox, flags, **options)

        def check_log():
            warnings = re.findall(r"^.*\b(?:WARN|ERROR)\b.*\n", cache.logged(), re.MULTILINE)
            sys.stderr.writelines(warnings[-20:])
            self.assertEqual(re.findall(r"^.*panicked.*\n.*", cache.logged(), re.MULTILINE), [])

        self.addCleanup(check_log)
        return cache

    def assert_same(self, actual, expected):
        if actual != expected:
            self.assertEqual(summary(actual), summary(expected))

    @contextlib.contextmanager
    def assert_rejects(self):
        """Asserts that the mirror finds wrong bytes meanwhile, so that no other failure passes for that."""
        event = 'event="mirror_digest_mismatch"'
        before = self.cache.logged().count(event)
        yield
        until(lambda: self.cache.logged().count(event) > before, "the mirror has logged a mismatch")

    def get_directory(self, name, *flags, **environment):
        """Returns the files that `infinicache get` puts in a new directory."""
        directory = self.sandbox.directory() / "copy"
        self.cache.command("get", name, directory, *flags, **environment)
        return {path: content for path, content in take_files(directory).items() if not path.startswith(".infinicache")}

    def snapshot(self, name, **options):
        """Returns the files that `snapshot_download` gets from the mirror."""
        options = {"endpoint": self.cache.url, "cache_dir": self.sandbox.directory(), **options}
        return take_files(hub_client().snapshot_download(name, **options))

    def download(self, name, path, **options):
        """Returns the file that `hf_hub_download` gets from the mirror."""
        options = {"endpoint": self.cache.url, "cache_dir": self.sandbox.directory(), **options}
        return Path(hub_client().hf_hub_download(name, path, **options)).read_bytes()
