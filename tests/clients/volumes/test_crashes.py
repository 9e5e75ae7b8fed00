"""Kills the plug-in and the cache. VOLUME_KILLS sets the number of kills at random moments."""

import contextlib
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

from mirrors.hub import random_model
from mirrors.system import descendants, kill

from .case import VolumeCase
from .kubelet import Refused


class Crashes(VolumeCase):
    def test_running_pods_need_neither_the_plugin_nor_the_cache(self):
        self.start_host()
        volume = self.volume().publish()
        for pid in [self.cache.process.pid, *descendants(self.cache.process.pid)]:
            kill(pid)
        self.host.kill()
        self.assert_same(volume.read(), self.files)
        self.host.start()
        self.assert_same(volume.publish().read(), self.files)
        # Only the cache can authorize a new pod.
        self.assert_refused(self.volume(), "^Unavailable: the cache or its origin has failed")
        volume.unpublish()
        self.assert_only_unused_files_remain()

    def test_reboot_keeps_copies_and_versions(self):
        self.start_host()
        volume = self.volume().publish()
        self.repository.commit({"config.json": b"[]"})
        self.host.reboot("--size-limit=0")
        self.assert_same(volume.publish().read(), self.files)
        self.assertEqual(self.fetched(), 0)

    def test_damaged_record_goes_once_no_pod_uses_its_volume(self):
        self.start_host()
        volume = self.volume().publish()
        self.host.kill()
        (record,) = self.host.stored("records")
        record.write_text("{")
        self.host.start()
        self.assert_same(volume.read(), self.files)
        self.host.reboot()
        self.assert_only_unused_files_remain()

    def test_kills_at_random_moments(self):
        flags = ["--size-limit=40Mi"]
        self.start_host(*flags)
        choices = random.Random(1)
        running = {}
        longest = {}
        for number in range(-3, int(os.environ.get("VOLUME_KILLS", 50))):
            # In turn: calls that fetch a new version, calls that only mount, and calls that unmount.
            kind = number % 3
            if kind == 0:
                files = random_model(number) | {f"many/{it}": b"%d" % it for it in range(12)}
                self.repository.commit(files)
            if kind == 2:
                volumes = list(running)[:-1]
                calls = [volume.unpublish for volume in volumes]
            else:
                volumes = [self.volume(), self.volume()]
                calls = [volume.publish for volume in volumes]
            with ThreadPoolExecutor(len(calls)) as pool:
                started = time.monotonic()
                results = [pool.submit(call) for call in calls]
                # The first round of each kind measures the span within which the others are killed.
                if number >= 0:
                    time.sleep(choices.uniform(0, longest[kind]))
                    self.host.kill()
                for result in results:
                    with contextlib.suppress(Refused):
                        result.result()
                longest.setdefault(kind, time.monotonic() - started)

            for volume in volumes:
                expected = running.pop(volume) if kind == 2 else running.setdefault(volume, files)
                if volume.is_mounted():
                    self.assert_same(volume.read(), expected)
            if number >= 0:
                self.host.start(*flags)
            for call in calls:
                call()
            self.assertEqual(sorted(self.host.mounts()), sorted(volume.path for volume in running))
            self.assertEqual(len(self.host.stored("trees")), len(running))
            for volume, expected in running.items():
                self.assert_same(volume.read(), expected)
        for volume in running:
            volume.unpublish()
        self.assert_only_unused_files_remain()
