"""Tests what depends on the Kubernetes API: managed caches, events, deleted pods and the startup taint."""

from mirrors.cache import Cache, mirror_of
from mirrors.clients import fetch
from mirrors.hub import random_model
from mirrors.system import until

from .case import PATIENT, VolumeCase
from .cluster import SERVICE, Api, Service, use_own_network

CACHE = "/apis/infinicache.io/v1alpha1/namespaces/acme/caches/media"


def setUpModule():
    use_own_network()


class InCluster(VolumeCase):
    def start_cluster(self, *flags):
        self.start_host(cache_flags=["--cache-name=acme/media"], settings=PATIENT)
        self.api, self.service = Api(self.sandbox), Service(self.sandbox, self.cache)
        s3, mirror = f"http://{SERVICE}:9000", f"http://{SERVICE}:9001"
        status = {"s3Endpoint": s3, "mirrorEndpoint": mirror}
        self.api.objects[CACHE] = {"metadata": {"name": "media", "uid": "1"}, "spec": {}, "status": status}
        self.secret = {"INFINICACHE_SERVERS": s3, "INFINICACHE_MIRROR_URL": mirror}
        self.host.environment = self.api.environment
        self.host.restart(*flags)

    def pod(self, source, name="pod"):
        """Returns the volume of a pod that the API knows."""
        volume = self.volume(source)
        volume.pod = name
        self.api.objects[f"/api/v1/namespaces/acme/pods/{name}"] = {"metadata": {"name": name, "uid": volume.uid}}
        return volume

    def test_service_cannot_lead_to_another_cache(self):
        self.start_cluster()
        flags = [*mirror_of("huggingface", self.hub), "--bucket=data", "--cache-name=other/media"]
        other = Cache(self.sandbox, flags)
        for cache in self.cache, other:
            self.assertEqual(fetch(cache.s3, "/data/run/weights", method="PUT", body=b"bytes").status, 200)
        self.service.cache = other
        for source in "hf://acme/model", "s3://data/run":
            self.assert_refused(self.pod(source), "leads to another cache")
        self.assertEqual(self.hub.requests(), [])

        # A Service with both as its endpoints passes the listing, and then must not get a file.
        def switch(request):
            if request.method == "HEAD" and "/resolve/" in request.path:
                self.service.cache = other

        self.service.cache, self.hub.intercept = self.cache, switch
        self.assert_refused(self.pod("hf://acme/model"), "leads to another cache")
        self.assertEqual(self.fetched(), 0)

        self.service.cache, self.hub.intercept = self.cache, lambda _: None
        self.assert_same(self.pod("hf://acme/model").publish().read(), self.files)
        self.assertEqual(self.pod("s3://data/run").publish().read(), {"weights": b"bytes"})

    def test_pod_can_end_after_its_cache_and_a_reboot(self):
        self.start_cluster()
        volume = self.pod("hf://acme/model").publish()
        del self.api.objects[CACHE]
        self.host.reboot()
        self.assert_refused(self.pod("hf://acme/model", "new"), "^PermissionDenied.*does not exist")
        self.assert_refused(volume, "^Unavailable.*does not exist")
        volume.unpublish()
        self.assert_only_unused_files_remain()

    def test_queued_pod_gets_an_event_and_deleted_pods_stop_their_fills(self):
        names = "gone", "terminating", "replaced"
        for name in *names, "staying":
            self.hub.add(f"acme/{name}", random_model(name))
        self.start_cluster()
        stalled, release = self.stall_large_files()

        def has_event(name, start):
            return any(
                it["involvedObject"]["name"] == name and it["message"].startswith(start) for it in self.api.events
            )

        volumes = {name: self.pod(f"hf://acme/{name}", name) for name in (*names, "staying")}
        for name, volume in volumes.items():
            self.state_of(volume)
            if name == "terminating":
                until(lambda: len(stalled) == 2, "the first two volumes wait for their weights")
        until(lambda: has_event("gone", "fetching") and has_event("staying", "queued"), "events tell the state")

        pods = "/api/v1/namespaces/acme/pods"
        del self.api.objects[f"{pods}/gone"]
        self.api.objects[f"{pods}/terminating"]["metadata"]["deletionTimestamp"] = "2020-01-01T00:00:00Z"
        self.api.objects[f"{pods}/replaced"]["metadata"]["uid"] = "another"
        for name in names:
            self.assert_refused(volumes[name], "the pod has been deleted", seconds=30)
        until(lambda: has_event("staying", "fetching"), "the last volume has its turn")

        # An API that fails says nothing about the pod.
        with self.api.server.down("503"):
            asked = len(self.api.server.requests)
            until(lambda: any("/pods/" in it.path for it in self.api.server.requests[asked:]), "the pod is checked")
            self.state_of(volumes["staying"])
        release.set()
        self.assert_same(volumes["staying"].publish().read(), random_model("staying"))
        until(lambda: has_event("staying", '"hf://acme/staying": 9.0 MiB in '), "an event describes the load")

    def test_startup_taint_goes_after_the_registration(self):
        ours, theirs, late = ({"key": key, "effect": "NoSchedule"} for key in ("example.com/wait", "gpu", "late"))
        node = {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"resourceVersion": "1"},
            "spec": {"taints": [ours, theirs]},
        }
        self.start_cluster("--startup-taint=example.com/wait")
        self.api.objects["/api/v1/nodes/host"] = node

        def add_a_taint():
            self.api.before_patch = lambda: None
            node["metadata"]["resourceVersion"] = "2"
            node["spec"]["taints"].append(late)

        self.api.before_patch = add_a_taint
        self.pod("hf://acme/model").publish()
        self.assertEqual([it for it in self.api.server.requests if "/nodes/" in it.path], [])
        self.host.call("pluginregistration.Registration/NotifyRegistrationStatus", b"\x08\x01")
        until(lambda: ours not in node["spec"]["taints"], "the taint is removed")
        self.assertEqual(node["spec"]["taints"], [theirs, late])
