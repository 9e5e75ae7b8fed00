"""Tests the programs that load models: an old and a current huggingface_hub, transformers and Ollama."""

import json
import random
import sys

from .cache import mirror_of
from .case import Case
from .clients import HUB_SETTINGS, Ollama, fetch, take_files
from .hub import Hub, data_set, random_model
from .models import WORDS, DescribingHub, GgufHub, OllamaImage, tiny_llama
from .registry import Registry
from .system import MIB, TOOLS, WAIT_TIMEOUT

# The variables that select each version of huggingface_hub.
HUB_VERSIONS = {"0.23.5": {"PYTHONPATH": str(TOOLS / "old-hub")}, "2.8.0": {}}

LOG_IN_AND_DOWNLOAD = """
import json, sys
import huggingface_hub as hf
hf.login(sys.argv[1])
hf.snapshot_download("acme/gated", local_dir="gated")
hf.snapshot_download("acme/squares", repo_type="dataset", local_dir="squares")
print(json.dumps({
    "version": hf.__version__,
    "user": hf.whoami()["name"],
    "files": sorted(hf.list_repo_files("acme/squares", repo_type="dataset")),
    "exists": [hf.file_exists("acme/gated", it) for it in ("config.json", "absent.json")],
    "text": hf.HfFileSystem().read_text("datasets/acme/squares/README.md"),
}))
"""

DOWNLOAD = """
import json
import huggingface_hub as hf
hf.snapshot_download("acme/model", local_dir="model")
print(json.dumps({
    "version": hf.__version__,
    "listed": sorted(hf.HfFileSystem().ls("acme/model", detail=False)),
    "exists": hf.file_exists("acme/model", "adapter_config.json"),
}))
"""

LOAD = """
import json
from transformers import AutoConfig, AutoModel, AutoTokenizer
config, tokenizer = AutoConfig.from_pretrained("acme/tiny"), AutoTokenizer.from_pretrained("acme/tiny")
model = AutoModel.from_pretrained("acme/tiny")
tokens = tokenizer("the mirror serves models", return_tensors="pt").input_ids
print(json.dumps({
    "type": config.model_type,
    "tokens": tokens[0].tolist(),
    "weights": sum(it.sum().item() for it in model.parameters()),
    "shape": list(model(tokens).last_hidden_state.shape),
}))
"""


class Loader(Case):
    def run_script(self, python, script, *arguments, **variables):
        """Runs a client that has no local copies. Returns the JSON that it prints."""
        variables |= {**HUB_SETTINGS, "HF_ENDPOINT": self.cache.url, "HF_HOME": str(self.sandbox.directory())}
        variables |= {"HF_HUB_ETAG_TIMEOUT": str(WAIT_TIMEOUT), "HF_HUB_DOWNLOAD_TIMEOUT": str(WAIT_TIMEOUT)}
        output = self.sandbox.run([python, "-c", script, *arguments], **variables).stdout
        (line,) = [it for it in output.splitlines() if it.startswith('{"')]
        return json.loads(line)


class HubVersions(Loader):
    def take(self, name):
        files = take_files(self.sandbox.root / name)
        # Old versions keep their metadata there.
        return {path: content for path, content in files.items() if not path.startswith(".huggingface/")}

    def test_clients_log_in_and_download(self):
        hub, files = DescribingHub(self.sandbox), random_model("versions")
        hub.add("acme/gated", files, access="gated", readers=["alice"])
        squares = data_set()
        hub.add("acme/squares", squares, kind="dataset")
        self.start(*mirror_of("huggingface", hub)).wake()
        expected = {"user": "alice", "files": sorted(squares), "exists": [True, False], "text": "# Squares\n"}
        for version, variables in HUB_VERSIONS.items():
            with self.subTest(version):
                result = self.run_script(sys.executable, LOG_IN_AND_DOWNLOAD, hub.token("alice"), **variables)
                self.assertEqual(result, {"version": version, **expected})
                self.assert_same(self.take("gated"), files)
                self.assert_same(self.take("squares"), squares)
        self.assertEqual(hub.xet.requests, [])

    def test_clients_get_a_warmed_model_while_the_hub_is_down(self):
        hub, files = DescribingHub(self.sandbox), random_model("warmed", MIB)
        hub.add("acme/model", files)
        self.start(*mirror_of("huggingface", hub, "ttl=0s,auth-ttl=0s")).wake().warm("hf://acme/model")
        expected = {"listed": [f"acme/model/{it}" for it in sorted(files)], "exists": False}
        for version, variables in HUB_VERSIONS.items():
            with self.subTest(version), hub.down():
                result = self.run_script(sys.executable, DOWNLOAD, **variables)
                self.assertEqual(result, {"version": version, **expected})
                self.assert_same(self.take("model"), files)


class Transformers(Loader):
    def setUp(self):
        super().setUp()
        self.hub, (files, self.total) = Hub(self.sandbox), tiny_llama()
        self.hub.add("acme/tiny", files)
        self.start(*mirror_of("huggingface", self.hub, "ttl=0s,auth-ttl=0s")).wake()

    def assert_loads(self):
        expected = {"type": "llama", "tokens": [*range(1, len(WORDS))], "weights": self.total, "shape": [1, 4, 16]}
        self.assertEqual(self.run_script(TOOLS / "transformers/bin/python", LOAD), expected)

    def test_a_model_loads(self):
        self.assert_loads()
        # Otherwise the next test would show nothing about optional files.
        self.assertTrue([it for it in self.hub.requests() if it.status == 404 and "/resolve/" in it.path])
        self.assertEqual(self.hub.xet.requests, [])

    def test_a_warmed_model_loads_while_the_hub_is_down(self):
        self.cache.warm("hf://acme/tiny")
        with self.hub.down():
            self.assert_loads()


class OllamaPulls(Case):
    def check(self, upstream, name, image):
        ollama = Ollama(self.sandbox)

        def pull():
            self.assert_same(ollama.pull(f"{self.cache.address}/{name}"), set(image.blobs.values()))

        self.assertLessEqual(upstream.cost(pull), 1.05 * sum(map(len, image.blobs.values())))
        upstream.until_cached(pull)
        with upstream.down():
            pull()

    def test_a_model_is_pulled_from_a_registry_in_parallel_parts(self):
        # Ollama's parts have at least 100 MB.
        registry, image = Registry(self.sandbox), OllamaImage(random.Random("parts").randbytes(100 * MIB))
        registry.push("library/model", image)
        self.start(*mirror_of("oci", registry)).wake()
        self.check(registry, "library/model", image)

    def test_a_gguf_repository_is_pulled_from_a_hub(self):
        hub, weights = GgufHub(self.sandbox), random.Random("gguf").randbytes(9 * MIB)
        hub.add("Acme/Model-GGUF", {"model-Q4_K_M.gguf": weights})
        self.start(*mirror_of("huggingface", hub)).wake()
        self.check(hub, "Acme/Model-GGUF:Q4_K_M", OllamaImage(weights))

    def test_a_warmed_gguf_repository_is_pulled_while_the_hub_is_down(self):
        hub, weights = GgufHub(self.sandbox), random.Random("warmed").randbytes(9 * MIB)
        hub.add("acme/model", {"model-q4_k_m.gguf": weights})
        cache = self.start(*mirror_of("huggingface", hub, "ttl=0s,auth-ttl=0s")).wake()
        self.assertLessEqual(hub.cost(lambda: cache.warm("hf://acme/model")), 1.05 * len(weights))
        with hub.down():
            contents = Ollama(self.sandbox).pull(f"{cache.address}/acme/model:Q4_K_M")
            manifest = fetch(cache.url, "/v2/acme/model/manifests/latest", {"User-Agent": "llama-cpp"})
        self.assert_same(contents, set(OllamaImage(weights).blobs.values()))
        self.assertEqual(json.loads(manifest.body)["ggufFile"]["rfilename"], "model-q4_k_m.gguf")
