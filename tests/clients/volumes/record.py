"""Makes the programs of a release write the directories and the store of volumes that later releases must open.

docs/releasing.md has the command. The result is `host.tar`, because Git keeps no times, modes, hard links or empty
directories:

    bucket/          the objects of the bucket `models`
    responses.json   the cache's listings of both sources, by the path of the request
    directories/     what `infinicache get` has fetched from the hub, from the bucket, and from both
    requests.json    the kubelet's request for each volume, and whether the volume still exists
    store/           the plug-in's --store-dir
    metrics.json     the bytes that the plug-in counts in that store
"""

import hashlib
import json
import os
import subprocess

from mirrors.cache import BINARY, mirror_of
from mirrors.case import Case
from mirrors.clients import fetch
from mirrors.hub import Hub, random_model
from mirrors.system import ROOT

from .kubelet import PLUGIN, Host, Volume

KEY = {"ACCESS_KEY_ID": "key", "SECRET_ACCESS_KEY": "secret-only-for-tests"}
MODEL = random_model("model", 5000) | {"sub dir/é": b"nested", "empty": b""}


def key_for(prefix):
    return {f"{prefix}_{name}": value for name, value in KEY.items()}


def bucket_objects():
    """Returns plain files, and a save of the Python package, whose files have another kind of version."""
    config, shard = b"{}", "model-0123456789ab-00001-of-00001.safetensors"
    index = {"weight_map": {"a": shard}, "metadata": {"infinicache_files": {"config.json": sha256(config)}}}
    save = {"config.json": config, shard: b"weights", "model.safetensors.index.json": json.dumps(index).encode()}
    return {f"tiny/{name}": it for name, it in MODEL.items()} | {f"saved/{name}": it for name, it in save.items()}


def sha256(content):
    return hashlib.sha256(content).hexdigest()


class Record(Case):
    def runTest(self):
        release = os.environ["INFINICACHE_COMPAT_RECORD"]
        for program in BINARY, PLUGIN:
            self.assertEqual(self.sandbox.run([program, "--version"]).stdout.split()[-1], release, program)
        self.output = self.sandbox.directory()
        self.start_sources()
        self.fetch_directories()
        host = self.publish_volumes()
        words = ["tar", "--create", "--file", ROOT / f"crates/cli/tests/compat/{release}/host.tar"]
        words += ["--sort=name", "--numeric-owner", "--directory", self.output, *sorted(os.listdir(self.output))]
        subprocess.run([*words, "--directory", host.root, host.store.name], check=True)

    def write(self, name, value):
        (self.output / name).write_text(json.dumps(value, indent=2))

    def command(self, *words):
        variables = {"INFINICACHE_SERVERS": self.cache.s3, "INFINICACHE_MIRROR_URL": self.cache.url}
        self.sandbox.run([BINARY, *words], AWS_EC2_METADATA_DISABLED="true", **variables, **key_for("INFINICACHE"))

    def start_sources(self):
        self.hub = Hub(self.sandbox)
        repository = self.hub.add("acme/tiny", MODEL)
        keys = self.sandbox.root / "keys"
        keys.write_text(f"{' '.join(KEY.values())} *:write\n")
        # With MD5s, another cache gives the same objects the same ETags.
        flags = "--bucket=models,etag=md5,public=true", f"--s3-keys-file={keys}"
        self.start(*mirror_of("huggingface", self.hub), *flags, AWS_EC2_METADATA_DISABLED="true")
        for key, content in bucket_objects().items():
            path = self.output / "bucket" / key
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            self.command("put", f"s3://models/{key}", path)

        commit, api = repository.refs["main"], "/api/models/acme/tiny"
        description = fetch(self.cache.url, f"{api}/revision/main").body.decode()
        responses = {
            f"{api}/revision/main": description,
            f"{api}/revision/{commit}": description,
            # All pages in one.
            f"{api}/tree/{commit}": json.dumps(list(repository.entries(commit).values())),
            "/models": fetch(self.cache.s3, "/models?list-type=2&prefix=tiny/&encoding-type=url").body.decode(),
        }
        self.write("responses.json", responses)

    def fetch_directories(self):
        self.command("get", "hf://acme/tiny", self.output / "directories/hub")
        self.command("get", "--recursive", "s3://models", self.output / "directories/bucket")
        # With two sources, the record has the format 2.
        both = self.output / "directories/both"
        self.command("get", "hf://acme/tiny", both)
        self.command("get", "--recursive", "s3://models", both)
        self.assertEqual(json.loads((both / ".infinicache.json").read_text())["format"], 2)

    def publish_volumes(self):
        """Uses every attribute, and every entry of a Secret."""
        host = Host(self.sandbox, [self.cache.url, self.cache.s3])
        authority = (ROOT / "tests/e2e/kubernetes/tls/ca.crt").read_text()
        mirror, s3, token = self.cache.url, self.cache.s3, "token-only-for-tests"
        self.hub.users[token] = "reader"
        volumes = [
            Volume(host, {"INFINICACHE_MIRROR_URL": mirror}, source="hf://acme/tiny", exclude="*.md,empty"),
            Volume(host, {"HF_ENDPOINT": mirror, "HF_TOKEN": token}, source="hf://acme/tiny", include="*.json\nempty"),
            Volume(host, {"INFINICACHE_SERVERS": s3, **key_for("INFINICACHE")}, source="s3://models/tiny"),
            Volume(host, {"AWS_ENDPOINT_URL": s3, "ca.crt": authority, **key_for("AWS")}, source="s3://models/tiny"),
            Volume(host, {"INFINICACHE_MIRROR_URL": mirror}, source="hf://acme/tiny"),
        ]
        for volume in volumes:
            volume.publish()
        # Only this one has README.md, which stays as an unused file.
        volumes[-1].unpublish()
        requests = [
            {"target": str(it.path), "attributes": it.attributes, "secret": it.secret, "exists": it.is_mounted()}
            for it in volumes
        ]
        self.write("requests.json", {"caches": host.caches, "pods": str(host.root / "pods"), "volumes": requests})
        self.write("metrics.json", {name: host.metric(name) for name in ("in_use_bytes", "unused_bytes")})
        host.kill()
        return host
