"""Tests the calls as the CSI specification allows them: repeated, abandoned, concurrent and in any order."""

import os
import random
import shutil
import subprocess

from mirrors.case import together
from mirrors.clients import fetch
from mirrors.hub import random_model
from mirrors.system import MIB, until

from .case import PATIENT, VolumeCase, size_of
from .kubelet import Refused, field


class Calls(VolumeCase):
    def test_a_refusal_by_the_kubelet_gets_a_new_socket(self):
        self.start_host()
        first = self.host.socket.stat().st_ctime_ns
        self.host.call("pluginregistration.Registration/NotifyRegistrationStatus", field(2, "no API server"))
        # A kubelet before 1.36 does not try the same socket again.
        until(lambda: self.host.responds() and self.host.socket.stat().st_ctime_ns != first, "the socket is new")

    def test_registration_and_identity(self):
        self.start_host()
        call = self.host.call
        info = field(1, "CSIPlugin") + field(2, "infinicache.io") + field(4, "1.0.0")
        self.assertEqual(call("pluginregistration.Registration/GetInfo"), info)
        self.assertEqual(fetch(f"http://{self.host.admin}", "/readyz").status, 503)
        call("pluginregistration.Registration/NotifyRegistrationStatus", b"\x08\x01")
        self.assertEqual(fetch(f"http://{self.host.admin}", "/readyz").status, 200)
        self.assertTrue(call("csi.v1.Identity/GetPluginInfo").startswith(field(1, "infinicache.io")))
        self.assertEqual(call("csi.v1.Node/NodeGetInfo"), field(1, "host"))
        self.assertEqual(call("csi.v1.Node/NodeGetCapabilities") + call("csi.v1.Identity/GetPluginCapabilities"), b"")
        target = field(4, f"{self.host.root}/pods/a/mount")
        for method, message, pattern in [
            ("Node/NodeStageVolume", b"", "^Unimplemented"),
            ("Controller/CreateVolume", b"", "^Unimplemented"),
            ("Node/NodePublishVolume", target, "^InvalidArgument.*no ID"),
            ("Node/NodePublishVolume", field(1, "id"), "^InvalidArgument.*kubeletDir"),
            ("Node/NodePublishVolume", field(1, "id") + target, "^InvalidArgument.*Filesystem"),
            ("Node/NodePublishVolume", field(1, "id") + target + field(5, field(1, b"")), "^Inv.*Filesystem"),
            ("Node/NodeUnpublishVolume", field(1, "id") + field(2, str(self.host.store)), "^InvalidArgument"),
        ]:
            self.assertRaisesRegex(Refused, pattern, call, f"csi.v1.{method}", message)
        self.host.process.terminate()
        self.assertEqual(self.host.process.wait(), 0)
        self.assertFalse(self.host.socket.exists())

    def test_volume_is_read_only_for_everyone(self):
        self.start_host()
        volume = self.volume().publish()
        self.assert_same(volume.read(), self.files)
        flags = os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV
        self.assertEqual(os.statvfs(volume.path).f_flag & flags, flags)
        for path in [volume.path, *volume.path.rglob("*")]:
            self.assertEqual(path.lstat().st_mode, 0o40755 if path.is_dir() else 0o100444, path)
        # A container runtime does this for a volume that is not marked as read-only.
        subprocess.run(["mount", "-o", "remount,bind,rw", volume.path], check=True)
        self.assertRaisesRegex(OSError, "Read-only", (volume.path / "config.json").write_text, "changed")

    def test_empty_directories_arrive(self):
        self.start_host()
        for key in "ensemble/config.pbtxt", "ensemble/1/":
            self.assertEqual(fetch(self.cache.s3, f"/data/triton/{key}", method="PUT", body=b"").status, 200)
        version = self.volume("s3://data/triton").publish().path / "ensemble/1"
        self.assertEqual((version.stat().st_mode, os.listdir(version)), (0o40755, []))

    def test_calls_in_any_order(self):
        self.start_host()
        volumes = [self.volume(), self.volume(), self.volume(include="*.json"), self.volume("hf://acme/model/sub dir")]
        expected = [self.files, self.files, {"config.json": self.files["config.json"]}, {"é": b"nested"}]
        published = set()
        choices = random.Random(1)
        for _ in range(100):
            volume = choices.choice(volumes)
            if (choice := choices.random()) < 0.5:
                published.add(volume.publish())
            elif choice < 0.9:
                volume.unpublish()
                published.discard(volume)
                self.assertFalse(volume.path.exists())
            else:
                self.host.restart()
            self.assertEqual(sorted(self.host.mounts()), sorted(it.path for it in published))
            for volume in published:
                self.assert_same(volume.read(), expected[volumes.index(volume)])
        self.assertEqual(len(self.host.stored("files")), len(self.files))
        for volume in volumes:
            volume.unpublish()
        self.assert_only_unused_files_remain()

    def test_concurrent_calls_for_one_volume(self):
        self.start_host()
        volume = self.volume()

        def call(number):
            for _ in range(10):
                try:
                    volume.publish() if number % 2 else volume.unpublish()
                except Refused as error:
                    self.assertRegex(str(error), "^Aborted: another call")

        together(4, call)
        self.assert_same(volume.publish().read(), self.files)
        self.assertEqual(self.host.mounts(), [volume.path])
        volume.attributes["include"] = "*.json"
        self.assertRaisesRegex(Refused, "^AlreadyExists", volume.publish)
        volume.unpublish()
        self.assert_only_unused_files_remain()

    def test_fill_outlasts_its_calls(self):
        self.start_host()
        self.hub.network.rate = MIB // 8
        volume = self.volume()
        self.assert_refused(volume, "^Disconnected", seconds=1, gives_up=True)

        def reports_progress():
            with self.assertRaises(Refused) as refusal:
                volume.publish(seconds=2)
            return str(refusal.exception).startswith('Aborted: still fetching "hf://acme/model": ')

        until(reports_progress, "a call ends with the progress")
        self.hub.network.rate = None
        until(lambda: self.fetched() == size_of(self.files), "the fill ends without a call")
        self.assertFalse(volume.is_mounted())
        self.assert_same(volume.publish().read(), self.files)
        self.assertEqual(self.fetched(), size_of(self.files))

    def test_small_volumes_pass_large_ones(self):
        for name in "abc":
            self.hub.add(f"acme/{name}", random_model(name))
        self.hub.add("acme/small", small := {"config.json": b" " * 5000})
        self.start_host(settings=PATIENT)
        stalled, release = self.stall_large_files()

        a, b, c = (self.volume(f"hf://acme/{name}") for name in "abc")
        for volume in a, b:
            self.state_of(volume)
        until(lambda: len(stalled) == 2, "two volumes wait for their weights")
        queued = 'queued behind other volumes on this host, to fetch "hf://acme/c"'
        until(lambda: queued in self.state_of(c), "one is queued")
        until(lambda: 'still fetching "hf://acme/a"' in self.state_of(a), "the others are not")
        self.assert_same(self.volume("hf://acme/small").publish(seconds=30).read(), small)
        part = self.volume("hf://acme/a", include="config.json").publish(seconds=30)
        self.assertEqual(list(part.read()), ["config.json"])

        a.unpublish()
        until(lambda: 'still fetching "hf://acme/c"' in self.state_of(c), "the next volume has its turn")
        release.set()
        self.assert_same(c.publish().read(), random_model("c"))

    def test_deleted_pods_leave_nothing(self):
        self.start_host()
        self.hub.network.rate = MIB // 8
        unpublished, forgotten, staying = volumes = [self.volume() for _ in range(3)]
        for volume in volumes:
            self.assert_refused(volume, "", seconds=1)
            until(lambda: self.host.stored("scratch"), "the first volume is fetching")
        # The others wait for its files, and one of them must take over.
        unpublished.unpublish()
        shutil.rmtree(forgotten.path.parent)
        self.hub.network.rate = None
        self.assert_same(staying.publish().read(), self.files)
        # After a reboot, the kubelet may delete a pod's directory without a call.
        self.host.unmount_all()
        shutil.rmtree(staying.path.parent)
        until(lambda: not self.host.stored("records"), "the volume is removed")
        self.assert_only_unused_files_remain()
