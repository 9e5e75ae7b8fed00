"""Tests what a host fetches, keeps and evicts."""

import os

from mirrors.case import together
from mirrors.clients import fetch
from mirrors.hub import random_model
from mirrors.system import MIB, until

from .case import PATIENT, VolumeCase, size_of


class Copies(VolumeCase):
    def test_host_fetches_a_model_once(self):
        self.start_host()
        volumes = together(4, lambda _: self.volume().publish())
        for volume in volumes:
            self.assert_same(volume.read(), self.files)
            volume.unpublish()
        pair = [self.volume().publish(), self.volume("HF://acme/model@main/\n", exclude="*.md").publish()]
        self.assertEqual(self.fetched(), size_of(self.files))
        # One inode has one page cache.
        weights = max(self.host.stored("files"), key=lambda file: file.stat().st_size)
        self.assertEqual(weights.stat().st_nlink, 1 + len(pair))

    def test_pod_keeps_its_version_and_a_new_one_gets_the_current(self):
        self.start_host()
        old = self.volume().publish()
        changed = self.files | {"config.json": b"[]"}
        self.repository.commit(changed)
        self.assert_same(self.volume().publish().read(), changed)
        self.assert_same(old.publish().read(), self.files)
        self.assertEqual(self.fetched(), size_of(self.files) + len(b"[]"))

    def test_bucket_as_a_source(self):
        self.start_host()
        volumes = {}
        for content in b"one", b"two":
            self.assertEqual(fetch(self.cache.s3, "/data/run/a/b", method="PUT", body=content).status, 200)
            volumes[content] = self.volume("s3://data/run").publish()
        self.host.reboot()
        for content, volume in volumes.items():
            self.assertEqual(volume.publish().read(), {"a/b": content})

    def test_volumes_share_the_batches_of_many_files(self):
        origin = self.sandbox.directory()
        files = {f"{number}.txt": b"%d" % number for number in range(1100)}
        for name, content in files.items():
            (origin / name).write_bytes(content)
        self.start_host(cache_flags=[f"--bucket=many=file://{origin}"])
        for volume in together(3, lambda _: self.volume("many").publish()):
            self.assertEqual(volume.read(), files)
        self.assertEqual(self.fetched(), size_of(files))

    def test_only_unused_files_are_evicted(self):
        models = {name: random_model(name) for name in "abc"}
        for name, files in models.items():
            self.hub.add(f"acme/{name}", files)
        self.start_host("--size-limit=20Mi")
        a, b, c = (self.volume(f"hf://acme/{name}") for name in models)
        a.publish()
        b.publish()
        self.host.restart("--size-limit=20Mi")
        self.assert_refused(c, r"^ResourceExhausted: no room.* needs 9.*18.* of the limit of 20.*volumes.sizeLimit")
        b.unpublish()
        self.assert_same(c.publish().read(), models["c"])
        self.assert_same(a.read(), models["a"])
        self.assertLessEqual(sum(file.stat().st_size for file in self.host.stored("files")), 20 * MIB)
        self.assertGreaterEqual(self.host.metric("evicted_bytes_total"), 9 * MIB)

        c.unpublish()
        self.host.restart("--size-limit=0")
        self.assertEqual(len(self.host.stored("files")), len(models["a"]))
        self.assert_refused(c, "^ResourceExhausted: no room.* has 9.*the limit is 0.*fewer files")
        self.assert_same(self.volume("hf://acme/a").publish().read(), models["a"])

    def test_full_file_system(self):
        self.start_host()
        self.host.use_own_disk("size=12m", "--size-limit=1Gi")
        filler = self.host.store / "filler"
        filler.write_bytes(bytes(6 * MIB))
        volume = self.volume()
        self.assert_refused(volume, "^ResourceExhausted: no room.*the file system has")
        filler.unlink()

        # Now it fills up after the room was reserved.
        def fill(request):
            if request.path.endswith(".safetensors") and not filler.exists():
                filler.write_bytes(bytes(6 * MIB))

        self.hub.intercept = fill
        self.assert_refused(volume, "^ResourceExhausted: no room.*(No space|has filled up)")
        self.assert_only_unused_files_remain()
        filler.write_bytes(b"")
        self.assert_same(volume.publish().read(), self.files)

    def free_percent(self):
        space = os.statvfs(self.host.store)
        return min(100 * space.f_bavail / space.f_blocks, 100 * space.f_ffree / space.f_files)

    def test_a_fifth_of_the_disk_stays_free(self):
        for name in "abc":
            self.hub.add(f"acme/{name}", random_model(name))
        self.start_host()
        self.host.use_own_disk("size=50m", "--size-limit=1Gi")
        a, b, c = (self.volume(f"hf://acme/{name}") for name in "abc")
        a.publish()
        b.publish().unpublish()
        (self.host.store / "images").write_bytes(bytes(18 * MIB))
        # It would fit beside the others.
        c.publish()
        self.assertGreaterEqual(self.free_percent(), 20)
        self.assert_refused(b, "^ResourceExhausted: no room.*beyond its reserve.*volumes.keepFreePercent")

        c.unpublish()
        (self.host.store / "logs").write_bytes(bytes(10 * MIB))
        until(lambda: self.free_percent() >= 20, "unused files have given way")
        self.assert_same(a.read(), random_model("a"))
        self.assert_refused(b, "^ResourceExhausted")
        self.host.restart("--size-limit=1Gi", "--keep-free-percent=5")
        b.publish()

    def test_a_fifth_of_the_inodes_stays_free(self):
        for name, count in ("a", 50), ("c", 170):
            self.hub.add(f"acme/{name}", {f"{number}": b"%d" % number for number in range(count)})
        self.start_host()
        self.host.use_own_disk("size=50m,nr_inodes=200")
        self.volume("hf://acme/a").publish().unpublish()
        self.assert_refused(self.volume("hf://acme/c"), "^ResourceExhausted: no room.*too few inodes")
        for number in range(130):
            (self.host.store / f"other-{number}").touch()
        until(lambda: self.free_percent() >= 20, "unused files have given way")

    def test_full_disk_still_mounts_what_it_has(self):
        self.hub.add("acme/unused", random_model("unused"))
        self.start_host()
        self.host.use_own_disk("size=50m")
        self.volume("hf://acme/unused").publish().unpublish()
        self.volume().publish()
        self.assertRaisesRegex(OSError, "No space", (self.host.store / "filler").write_bytes, bytes(50 * MIB))
        self.assert_same(self.volume().publish().read(), self.files)

    def test_fill_stops_when_others_take_the_reserve(self):
        self.start_host(settings=PATIENT)
        self.host.use_own_disk("size=50m")
        stalled, _ = self.stall_large_files()
        volume = self.volume()
        self.state_of(volume)
        until(lambda: stalled, "the volume waits for its weights")
        (self.host.store / "filler").write_bytes(bytes(41 * MIB))
        self.assert_refused(volume, "^ResourceExhausted: no room.*has filled up", seconds=30)
        self.assert_only_unused_files_remain()

    def test_memory_and_switching_the_medium(self):
        memory = "--medium=memory", "--size-limit=64Mi"
        self.start_host(*memory)
        volume = self.volume().publish()
        tmpfs = self.host.store / "v1/memory"
        self.assertTrue(os.path.ismount(tmpfs))
        self.host.restart(*memory)
        self.volume().publish().unpublish()
        self.assertEqual((self.fetched(), self.host.mounts()), (0, [tmpfs, volume.path]))

        # A reboot empties the memory, but the pod still gets its commit.
        self.repository.commit({"config.json": b"[]"})
        self.host.reboot(*memory)
        self.assert_same(volume.publish().read(), self.files)

        self.host.restart()
        self.assertEqual(self.host.stored("files"), [])
        self.assert_same(volume.publish().read(), self.files)
        volume.unpublish()
        self.host.restart()
        self.assertEqual(self.host.mounts(), [])
        self.assert_only_unused_files_remain()
