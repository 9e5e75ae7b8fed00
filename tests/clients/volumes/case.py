"""The base class of the tests."""

import threading

from mirrors.cache import mirror_of
from mirrors.case import Case
from mirrors.hub import Hub, random_model
from mirrors.system import until

from .kubelet import Host, Refused, Volume

# The settings of a mirror that waits for stalled files.
PATIENT = "revalidate-after=0s,origin-timeout=90s"


class VolumeCase(Case):
    """Has a hub with `self.files` as acme/model, and a cache that mirrors it and has the bucket `data`."""

    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files = random_model("model") | {"sub dir/é": b"nested", "empty": b""}
        self.repository = self.hub.add("acme/model", self.files)

    def start_host(self, *flags, cache_flags=(), settings="revalidate-after=0s"):
        self.start(*mirror_of("huggingface", self.hub, settings), "--bucket=data", *cache_flags)
        self.secret = {"INFINICACHE_MIRROR_URL": self.cache.url, "INFINICACHE_SERVERS": self.cache.s3}
        self.host = Host(self.sandbox, [self.cache.url, self.cache.s3], *flags)
        self.addCleanup(lambda: self.assertNotIn("panicked", self.host.log.read_text()))

    def volume(self, source="hf://acme/model", secret=None, **attributes):
        return Volume(self.host, self.secret | (secret or {}), source=source, **attributes)

    def stall_large_files(self):
        """Returns the set that gets the path of each large file that is requested, and the event that releases them."""
        stalled, release, download = set(), threading.Event(), self.hub.downloads.answer
        self.addCleanup(release.set)

        def stall(request):
            stalled.add(request.path)
            release.wait()
            return download(request)

        self.hub.downloads.answer = stall
        return stalled, release

    def fetched(self):
        return self.host.metric("fetched_bytes_total")

    def assert_refused(self, volume, pattern, **options):
        with self.assertRaisesRegex(Refused, pattern):
            volume.publish(**options)
        self.assertFalse(volume.is_mounted())

    def state_of(self, volume):
        """Returns the error of a short call for a volume that is not ready. On a busy machine, that may time out."""
        with self.assertRaisesRegex(Refused, "^(Aborted|Canceled)") as refusal:
            volume.publish(seconds=1)
        return str(refusal.exception)

    def assert_only_unused_files_remain(self):
        until(lambda: self.host.metric("in_use_bytes") == 0 and not self.host.stored("scratch"), "nothing is in use")
        self.assertEqual(self.host.stored("trees") + self.host.stored("records"), [])
        self.assertEqual([it for it in self.host.mounts() if not it.is_relative_to(self.host.store)], [])
        blocks = sum(max(1, -(-file.stat().st_size // 4096)) for file in self.host.stored("files"))
        self.assertEqual(blocks * 4096, self.host.metric("unused_bytes"))


def size_of(files):
    return sum(map(len, files.values()))
