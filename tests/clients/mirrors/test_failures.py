"""Tests downloads while the cache hibernates, fails over or has no room."""

import contextlib

from .cache import IMPATIENT, mirror_of
from .case import Case
from .clients import Containerd, Skopeo, fetch_from_registry, hf_download, midway_progress, take_files
from .hub import Hub, random_model, real_model
from .images import Image
from .registry import Registry
from .system import MIB, kill, until

WEIGHTS = "model.safetensors"


class Failures(Case):
    def start(self, *flags, **options):
        return super().start(*flags, *IMPATIENT, **options)

    def test_a_download_wakes_a_hibernating_cache(self):
        hub, files = Hub(self.sandbox), random_model("asleep")
        hub.add("acme/model", files)
        cache = self.start(*mirror_of("huggingface", hub), "--idle-window", "1s", "--hibernate-after", "1s")
        until(lambda: not cache.proxies(), "the cache hibernates")
        self.assert_same(take_files(hf_download(self.sandbox, cache.url, "acme/model")), files)
        hub.until_cached(lambda: self.assert_same(self.snapshot("acme/model"), files))

    def test_a_cache_without_a_store_hibernates_after_a_download(self) -> None:
        hub = Hub(self.sandbox)
        hub.add("acme/model", random_model("idle"))
        cache = self.start(*mirror_of("huggingface", hub), "--idle-window", "1s", "--hibernate-after", "5s")
        hub.until_cached(lambda: self.snapshot("acme/model"))
        until(lambda: not cache.proxies(), "the cache hibernates")

    def test_a_pull_wakes_a_hibernating_cache(self):
        registry, containerd = Registry(self.sandbox), Containerd(self.sandbox)
        image, alice = registry.push("app", Image("asleep"), readers=["alice"]), registry.credentials("alice")
        cache = self.start(*mirror_of("oci", registry), "--idle-window", "1s", "--hibernate-after", "1s")
        until(lambda: not cache.proxies(), "the cache hibernates")

        def pull():
            contents = containerd.pull(f"{registry.address}/app:latest", cache.url, credentials=alice)
            self.assert_same(contents, set(image.contents.values()))

        registry.until_cached(pull)

    def kill_during_download(self, is_through_leader):
        hub, files = Hub(self.sandbox), real_model()
        hub.add("acme/model", files)
        cache = self.start(*mirror_of("huggingface", hub), "--proxies", "2").wake()
        hub.until_cached(lambda: self.snapshot("acme/model"))
        leader, (follower,) = cache.roles()
        url, killed = f"http://{(leader if is_through_leader else follower)['mirror']}", []

        def kill():
            cache.kill_two_nodes_and(leader)
            killed.append(leader)

        content = self.download("acme/model", WEIGHTS, endpoint=url, tqdm_class=midway_progress(kill))
        self.assertEqual(killed, [leader])
        self.assert_same(content, files[WEIGHTS])

    def test_a_download_through_a_follower_survives_two_nodes_and_the_leader(self):
        self.kill_during_download(is_through_leader=False)

    def test_a_download_through_the_leader_resumes_after_two_nodes_and_the_leader(self):
        self.kill_during_download(is_through_leader=True)

    def test_warm_fetches_again_what_passed_the_cache_by_during_a_failover(self):
        hub = Hub(self.sandbox)
        hub.add("acme/model", random_model("warmed", 24 * MIB))
        cache = self.start(*mirror_of("huggingface", hub), "--proxies", "2").wake()
        leader, (follower,) = cache.roles()
        download, victims = hub.downloads.answer, [leader["pid"]]

        def kill_leader(request):
            with contextlib.suppress(IndexError):
                kill(victims.pop())
            return download(request)

        hub.downloads.answer = kill_leader
        self.sandbox.run([cache.binary, "warm", "--mirror-url", f"http://{follower['mirror']}", "hf://acme/model"])
        self.assertEqual(victims, [])

    def test_a_blob_through_a_follower_survives_two_nodes_and_the_leader(self):
        registry = Registry(self.sandbox)
        image = registry.push("app", Image("killed", [48 * MIB]))
        cache = self.start(*mirror_of("oci", registry), "--proxies", "2").wake()
        registry.until_cached(lambda: Skopeo(self.sandbox).pull(f"{cache.address}/app"))
        leader, (follower,) = cache.roles()
        # skopeo does not resume, so the reply itself must continue.
        url, target = f"http://{follower['mirror']}", f"/v2/app/blobs/{image.layer}"
        response = fetch_from_registry(url, target, midway=lambda: cache.kill_two_nodes_and(leader))
        self.assert_same(response.body, image.blobs[image.layer])

    def test_a_model_may_be_larger_than_the_cache(self):
        hub, files = Hub(self.sandbox), real_model()
        hub.add("acme/model", files)
        self.start(*mirror_of("huggingface", hub), pool="--nodes 3 --data 2 --parity 1 --memory 16MiB").wake()
        for _ in range(2):
            self.assert_same(self.snapshot("acme/model"), files)
