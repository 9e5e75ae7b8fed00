"""Tests every command with every form of name, against every kind of bucket and a mirror."""

import os
import json
import re

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import MIB, Hub, random_model
from .system import LOCAL

FILES = {"config.json": b"{}", "sub/model.safetensors": bytes(range(256)) * 1024}
FORMS = {"plain": "", "s3": "s3://", "own": "infinicache://"}
KINDS = "scratch", "models", "results", "ckpt", "hf"

# Each row has a command line, and its outcome for: no origin, a read-only origin, write-through, write-back, and a
# mirror. An outcome is a pattern for the output of a success, or an exit status and a pattern for the reason. A
# dictionary has one for a plain name and one for a URL. NAME is a directory that has FILES. The rows run in order.
READ_ONLY = 5, "read-only.*write=through"
MIRROR = 2, "a mirror is read-only"
NO_ORIGIN = 5, "origin"
NO_BACKLOG = 2, "write=back"
LISTED = r"2  \S+/config.json\n +262144  \S+/sub/model.safetensors\n"
KEPT = {"plain": "only cached copies", "url": (2, "evict.*--origin")}
TABLE = [
    ("ls NAME/", *[LISTED] * 5),
    ("get NAME/config.json", *["^{}$"] * 5),
    ("get NAME/config.json --range 1..", *["^}$"] * 5),
    ("get NAME/absent", *[(3, "no such")] * 5),
    ("get --recursive NAME COPY", *["^$"] * 5),
    ("stat NAME/config.json", *[r"\b2 bytes"] * 5),
    ("warm NAME/", NO_ORIGIN, *["warmed 2 objects"] * 4),
    ("cached NAME/", *["100"] * 5),
    ("warm --pin NAME/", (1, "origin"), *["pinned 2 objects"] * 4),
    ("pin rm NAME/", (3, "no pin"), *["removed 1 pin"] * 4),
    ("put NAME/new FILE", "^$", READ_ONLY, "^$", "^$", MIRROR),
    ("put NAME/new FILE --nx", (3, "exists"), READ_ONLY, (3, "exists"), (3, "exists"), MIRROR),
    ("put NAME/tree COPY", "^$", READ_ONLY, "^$", "^$", MIRROR),
    ("put NAME/brief FILE --ttl 1h", "^$", *[(5, "--ttl")] * 3, MIRROR),
    ("flush NAME/", NO_BACKLOG, NO_BACKLOG, NO_BACKLOG, "is flushed", MIRROR),
    ("del --prefix NAME/sub/", "deleted 1 key", KEPT, KEPT, KEPT, "only cached copies.*freed"),
    ("get NAME/config.json", *["^{}$"] * 5),
    ("evict NAME/", (5, "no origin"), *["^freed"] * 4),
    ("del --origin NAME/config.json", "^$", READ_ONLY, "^$", "^$", MIRROR),
    ("del --origin --prefix NAME/tree/sub/", "deleted 1 object", "deleted 0", *["deleted 1 object"] * 2, MIRROR),
]


def write(directory, files):
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    return directory


def read(directory):
    """Returns the files below `directory` that are not hidden."""
    paths = (path for path in directory.rglob("*") if path.is_file())
    files = {str(path.relative_to(directory)): path.read_bytes() for path in paths}
    return {name: content for name, content in files.items() if "/." not in f"/{name}"}


class WithBuckets(Case):
    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.hub.add("acme/tiny", FILES)
        self.origins = {bucket: self.sandbox.directory() for bucket in ("models", "results", "ckpt")}
        self.file = write(self.sandbox.directory(), {"file": b"new"}) / "file"
        self.variables = {}

    def start_cache(self, *flags):
        settings = {"models": "", "results": ",write=through", "ckpt": ",write=back,survive=nodes"}
        buckets = [f"--bucket={name}=file://{self.origins[name]}{more}" for name, more in settings.items()]
        self.start("--bucket=scratch", *buckets, *mirror_of("huggingface", self.hub), *flags)
        self.variables["INFINICACHE_SERVERS"] = f"{LOCAL}:{self.cache.port}"

    def check(self, line, outcome="", **variables):
        """Runs a command line, and asserts an outcome as `TABLE` has them."""
        status, pattern = (0, outcome) if isinstance(outcome, str) else outcome
        result = self.sandbox.run([self.cache.binary, *line.split()], check=False, **self.variables | variables)
        self.assertEqual(result.returncode, status, f"{line}: {result.stdout}")
        self.assertRegex(result.stdout, re.compile(pattern or ".*", re.DOTALL), line)
        return result.stdout


class Surprises(WithBuckets):
    def test_a_directory_ends_at_its_slash(self):
        for name in "llama", "llama-70b":
            write(self.origins["models"] / name, FILES)
        self.start_cache()
        for command, verb in ("warm", "warmed"), ("warm --pin", "pinned"):
            self.check(f"{command} models/llama", f"without 2 other objects.*{verb} 2 objects")
        self.assertEqual([pin["name"] for pin in json.loads(self.check("pin ls --json"))], ["models/llama/"])
        self.assertNotIn("llama-70b", self.check("ls --cached"))
        self.check("pin rm models/llama", "removed 1 pin")
        self.check("warm models/lla", "^warmed 4 objects")
        self.check("del --prefix models/llama/", "deleted 2 keys from the cache; the origin keeps")

    def test_a_name_that_is_not_what_it_seems_gets_a_note(self):
        self.start_cache()
        self.check(f"put ckpts/step-1 {self.file}", 'plain key: the cache has no bucket "ckpts"')
        for line in f"put ckpts/step-1 {self.file} --literal", f"put plain {self.file}":
            self.check(line, "^$")
        self.check(f"put scratch/bert {write(self.sandbox.directory(), FILES)}", "^$")
        write(self.origins["models"] / "uncached", FILES)
        for name in "scratch/bert", "models/uncached":
            for command, advice in ("get", "--recursive"), ("stat", "slash"), ("del", "--prefix"):
                self.check(f"{command} {name}", (3, f'the directory "{name}/".*{advice}'))
        self.check("get key --server 127.0.0.1:1", (6, "infinicache up"))

    def test_a_copy_onto_another_name_of_its_source_is_refused(self):
        origin = write(self.origins["results"], {"run/100/f": b"weights"})
        (origin / "run/latest").symlink_to("100")
        self.start_cache(f"--bucket=runs=file://{origin}/run,write=through")
        source = {"x-amz-copy-source": "results/run/100/f"}
        for target in "runs/100/f", "results/run/latest/f", "runs/latest/f":
            begun = fetch(self.cache.s3, f"/{target}?uploads", method="POST").body.decode()
            part = "?partNumber=1&uploadId=" + re.search("<UploadId>(.*?)<", begun)[1]
            for query, headers in ("", {}), ("", {"x-amz-metadata-directive": "REPLACE"}), (part, {}):
                reply = fetch(self.cache.s3, f"/{target}{query}", method="PUT", headers=source | headers)
                self.assertIn(b"two names of one object", reply.body, (target, query, headers))
        # The origin does not have a file before its flush.
        absent = {"x-amz-copy-source": "results/run/100/absent"}
        for target in "/runs/100/absent", "/runs/latest/absent":
            self.assertIn(b"two names of one object", fetch(self.cache.s3, target, method="PUT", headers=absent).body)
        self.assertEqual(fetch(self.cache.s3, "/runs/200/f", method="PUT", headers=source).status, 200)

    def test_a_file_can_become_an_empty_directory(self):
        self.start_cache()
        local = write(self.sandbox.directory(), {"keep": b"x", "logs": b"x"})
        self.check(f"put s3://ckpt/run {local}")
        (local / "logs").unlink()
        (local / "logs").mkdir()
        self.check(f"put s3://ckpt/run {local} --delete")
        self.check("flush ckpt --timeout 60s")
        self.assertTrue((self.origins["ckpt"] / "run/logs").is_dir())

    def test_put_with_delete_keeps_a_manifest_that_loses_only_replaced_weights(self):
        manifest = json.dumps({"id": "0" * 32, "files": ["model.safetensors", "state"]}).encode()
        step = write(self.origins["results"] / "1", {".manifest.json": manifest, "model.safetensors": b"", "state": b""})
        self.start_cache()
        index = json.dumps({"weight_map": {"weight": "shard.safetensors"}}).encode()
        files = {"model.safetensors.index.json": index, "shard.safetensors": b"new", "state": b""}
        self.check(f"put s3://results/1 {write(self.sandbox.directory(), files)} --delete")
        self.assertEqual(json.loads((step / ".manifest.json").read_bytes())["files"], sorted(files))

    def test_an_index_joins_a_manifest_only_with_its_shards(self):
        names = ["model.safetensors", "state"]
        manifest = json.dumps({"id": "0" * 32, "files": names}).encode()
        step = write(self.origins["results"] / "1", {".manifest.json": manifest} | dict.fromkeys(names, b""))
        self.start_cache()
        index = json.dumps({"weight_map": {"weight": "shard.safetensors"}}).encode()
        files = {"model.safetensors.index.json": index, "shard.safetensors": b"new"}
        local = write(self.sandbox.directory(), files)
        for pattern, expected in ("*.json", names), ("shard*", names), ("*.json", [*files, "state"]):
            self.check(f"put s3://results/1 {local} --include {pattern}")
            self.assertEqual(json.loads((step / ".manifest.json").read_bytes())["files"], expected, pattern)

    def test_replaced_shards_leave_a_manifest_even_if_patterns_keep_them(self):
        def model(shard):
            return {"model.safetensors.index.json": json.dumps({"weight_map": {"weight": shard}}).encode(), shard: b""}

        old, new = model(shard := "model-00001-of-00002.safetensors"), model("new.safetensors")
        manifest = json.dumps({"id": "0" * 32, "files": [*old, "state"]}).encode()
        step = write(self.origins["results"] / "1", {".manifest.json": manifest, "state": b""} | old)
        self.start_cache()
        self.check(f"put s3://results/1 {write(self.sandbox.directory(), new)} --exclude {shard}")
        self.assertEqual(json.loads((step / ".manifest.json").read_bytes())["files"], [*new, "state"])
        self.assertTrue((step / shard).exists())

    def test_commas_separate_patterns(self):
        write(self.origins["models"] / "tiny", FILES)
        self.start_cache()
        for name in "hf://acme/tiny", "s3://models/tiny":
            copy = self.sandbox.directory() / "copy"
            self.check(f"get {name} {copy} --exclude *.bin,sub/")
            self.assertEqual(list(read(copy)), ["config.json"])
            self.check(f"warm {name} --include *.bin,sub/", "^warmed 1 object")
            self.check(f"warm {name} --exclude *.json,sub/", (3, "no file matches|no such key"))


class Table(WithBuckets):
    def test_each_cell_works_or_names_the_reason(self):
        for origin in self.origins.values():
            for form in FORMS:
                write(origin / form, FILES)
        self.start_cache()
        self.cache.wake()
        for form in FORMS:
            for name, content in FILES.items():
                self.assertEqual(
                    fetch(self.cache.s3, f"/scratch/{form}/{name}", method="PUT", body=content).status, 200
                )

        names = [(kind, form, f"{scheme}{kind}/{form}") for kind in KINDS[:-1] for form, scheme in FORMS.items()]
        for kind, form, name in [*names, ("hf", "hf", "hf://acme/tiny")]:
            copy = self.sandbox.directory() / "copy"
            for template, *outcomes in TABLE:
                outcome = outcomes[KINDS.index(kind)]
                if isinstance(outcome, dict):
                    outcome = outcome["plain" if form == "plain" else "url"]
                line = template.replace("NAME", name).replace("COPY", str(copy)).replace("FILE", str(self.file))
                with self.subTest(line):
                    self.check(line, outcome)
            self.assert_same(read(copy), FILES)

        # Only `put` and `del --origin` have changed an origin.
        self.check("flush ckpt")
        changed = {"new": b"new", "tree/config.json": b"{}", "sub/model.safetensors": FILES["sub/model.safetensors"]}
        for form in FORMS:
            self.assert_same(read(self.origins["models"] / form), FILES)
            self.assert_same(read(self.origins["results"] / form), changed)
            self.assert_same(read(self.origins["ckpt"] / form), changed)
            self.assertEqual(fetch(self.cache.s3, f"/scratch/{form}/new").body, b"new")


class Commands(WithBuckets):
    def test_a_url_that_is_also_a_key_is_not_guessed(self):
        self.start_cache()
        self.check(f"put s3://typo/a {self.file}", (3, "no bucket.*--literal"))
        for key in "s3://ckpt/a", "s3://other/a", "hf://acme/tiny":
            self.check(f"put --literal {key} {self.file}", "^$")
            self.check(f"get --literal {key}", "^new$")
        self.assertEqual(read(self.origins["ckpt"]), {})
        for line in "get s3://ckpt/a", "ls s3://ckpt", "del s3://ckpt/a", "stat s3://ckpt/a", "ls hf://acme/tiny":
            self.check(line, (2, "also names a plain key.*--literal"))
        self.check("get s3://other/a", "is a plain key here.*new$")
        self.check(f"put https://example.com/a {self.file}", "^$")
        self.check(f"put s3://ckpt/b {self.file} --db 1", (2, "database 0"))

    def test_an_access_key_suffices_for_buckets(self):
        secrets = write(self.sandbox.directory(), {"pw": b"password", "keys": b"job " + b"s" * 24 + b" ckpt:write\n"})
        self.start_cache("--password-file", secrets / "pw", "--s3-keys-file", secrets / "keys")
        self.variables = {
            "INFINICACHE_SERVERS": self.cache.s3,
            "AWS_ACCESS_KEY_ID": "job",
            "AWS_SECRET_ACCESS_KEY": "s" * 24,
        }
        for prefix in "ckpt/plain/", "s3://ckpt/url/":
            self.check(f"put {prefix} {self.file}", "^$")
            self.check(f"flush {prefix}", "is flushed")
            self.check(f"ls {prefix}", r"3  ckpt/\w+/file")
            self.check(f"warm {prefix}", "warmed 1 object")
            self.check(f"get {prefix}file", "^new$")
            self.check(f"del {prefix}file", (2, "it has an origin"))
            self.check(f"del --origin {prefix}file", "^$")
        self.check("ls hf://acme/tiny", LISTED)

    def test_get_serves_an_init_container(self):
        files = random_model("init", 20 * MIB)
        repository = self.hub.add("acme/model", files)
        self.start_cache()
        del self.sandbox.variables["HOME"]
        # Without HOME, the token could be looked for in the account's real home.
        self.sandbox.variables["HF_TOKEN_PATH"] = str(self.sandbox.root / "absent")
        copy = self.sandbox.directory() / "model"
        self.check(f"get hf://acme/model {copy}", '^infinicache: get "hf://acme/model": 20.0 MiB in [^\n]*$')
        self.assert_same(read(copy), files)
        inode = (copy / "model.safetensors").stat().st_ino
        files["config.json"] = b"[]"
        commit = repository.commit(files)
        self.check(f"get hf://acme/model@{commit} {copy}", "^$")
        self.assert_same(read(copy), files)
        self.assertEqual((copy / "model.safetensors").stat().st_ino, inode)

        self.check(f"get hf://acme/model/model.safetensors {self.file}")
        self.assert_same(self.file.read_bytes(), files["model.safetensors"])
        for selection in "hf://acme/tiny/*.json", "hf://acme/tiny --exclude sub/":
            self.check(f"get {selection} -o {copy}", (1, "is from hf://acme/model"))
            self.check(f"get {selection} -o {copy}-tiny")
            self.assertEqual(list(read(copy.with_name("model-tiny"))), ["config.json"])
        self.check("get hf://acme/tiny", (2, "output directory"))

    def test_large_objects_pass_through_the_gateway(self):
        self.start_cache()
        content = os.urandom(33 * MIB)
        self.file.write_bytes(content)
        self.check(f"put results/large {self.file}")
        self.assert_same(read(self.origins["results"]), {"large": content})
        self.check(f"get s3://results/large {self.file} --range 1..20MiB")
        self.assert_same(self.file.read_bytes(), content[1 : 20 * MIB])

    def test_mistakes_fail_early_and_name_the_fix(self):
        self.hub.add("acme/large", random_model("large", 40 * MIB))
        self.hub.add("acme/gated", FILES, access="gated", readers=["alice"])
        large = write(self.origins["models"] / "large", {"a": bytes(20 * MIB), "b": bytes(20 * MIB)})
        self.file.write_bytes(bytes(40 * MIB))
        self.start(
            "--bucket=scratch",
            "--bucket=small,quota=1MiB",
            f"--bucket=models=file://{self.origins['models']}",
            *mirror_of("huggingface", self.hub),
            pool="--nodes 6 --data 4 --parity 2 --memory 8MiB",
        )
        self.variables["INFINICACHE_SERVERS"] = f"{LOCAL}:{self.cache.port}"
        sizes = 5, r"has 40\.\d+ MiB, but the cache holds at most \d+\.\d+ MiB.*--capacity"
        for name in "key", "s3://scratch/key":
            self.check(f"put {name} {self.file}", sizes)
            self.check(f"put {name} {large}", sizes)
        self.check(f"put small/key {large / 'a'}", (5, "has 20.*its quota is 1"))
        self.check("warm models/large/", sizes)
        self.assertLess(self.hub.cost(lambda: self.check("warm hf://acme/large", sizes)), MIB)
        self.check("ls --cached", "^$")

        self.check("get s3://models/large", (3, "--recursive"))
        self.check("del --origin --prefix s3://models/lar", (2, "end it with /"))
        self.check("get s3:/scratch/key", (3, "plain key.*s3://"))
        self.check("warm hf://acme/tiny")
        self.check("evict acme/tiny", "write hf://acme/tiny")
        self.hub.add("ownerless", {"model.safetensors": b"other" * 50_000})
        self.check("warm hf://ownerless")
        self.check("evict ownerless", "write hf://ownerless")
        self.check("get ownerless", (3, "no such key$"))
        self.check("warm acme/tiny", (5, "hf://"))
        for command in "get", "stat":
            self.check(f"{command} acme/tiny", (3, "write hf://acme/tiny"))
            self.check(f"{command} models/absent", (3, "no such key$"))
        self.check("get acme/plain/", (3, "--recursive"))
        self.check("warm hf://acme/gated", (5, "HF_TOKEN"))
        self.check("warm --pin hf://acme/gated", "pinned 2 objects", HF_TOKEN=self.hub.token("alice"))
        self.check(f"get hf://acme/gated {self.sandbox.directory()}", (5, "HF_TOKEN"))
