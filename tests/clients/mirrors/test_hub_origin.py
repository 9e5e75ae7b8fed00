"""Tests buckets whose origin is a hub's repository. Requires the packages of the S3 clients."""

import sys
from collections.abc import Callable
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from .case import Case
from .hub import Hub, data_set, random_model, real_model
from .server import Reply
from .system import MIB, WAIT_TIMEOUT, until

STREAM = """
import safetensors.torch, torch
from runai_model_streamer import SafetensorsStreamer, list_safetensors
expected = safetensors.torch.load_file("expected.safetensors")
with SafetensorsStreamer() as streamer:
    streamer.stream_files(list_safetensors("s3://model/"))
    weights = {name: tensor.clone() for name, tensor in streamer.get_tensors()}
assert len(weights) > 100 and weights.keys() == expected.keys()
assert all(torch.equal(tensor, expected[name]) for name, tensor in weights.items())
"""


class HubOrigin(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)

    def serve(self, *flags: str, **buckets: str) -> None:
        """Starts a cache with `buckets`, each of which is the text after `hf://`."""
        self.start(*flags, *(self.hub.bucket(name, origin) for name, origin in buckets.items())).wake()
        config = Config(retries={"total_max_attempts": 1}, read_timeout=WAIT_TIMEOUT, proxies={})
        session = boto3.Session("test", "test", region_name="us-east-1")
        self.s3 = session.client("s3", endpoint_url=self.cache.s3, config=config)

    def get(self, bucket: str, key: str, **options: str) -> bytes:
        return self.s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()

    def names(self, bucket: str, **options: Any) -> list[str]:
        """Lists with one name in each page."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, MaxKeys=1, **options)
        return list(filter(None, pages.search("[Contents[].Key, CommonPrefixes[].Prefix][]")))

    def assert_fails(self, pattern: str, call: Callable[..., object], *arguments: str, **options: str) -> None:
        self.assertRaisesRegex(ClientError, pattern, call, *arguments, **options)

    def test_listings_agree_with_reads(self) -> None:
        files = data_set() | {"data.txt": b"before data/", "data0": b"after data/"}
        self.hub.add("acme/squares", files, kind="dataset")
        self.hub.renamed["acme/former"] = "acme/squares"
        self.serve(all="datasets/acme/squares", part="datasets/acme/former@main/data")
        self.assertEqual(self.names("all"), sorted(files))
        pages = [it.target for it in self.hub.requests() if "/tree/" in it.path]
        self.assertTrue(1 < len(pages) == len(set(pages)), pages)
        for listed in self.s3.list_objects_v2(Bucket="all")["Contents"]:
            key = listed["Key"]
            replies = [self.s3.head_object(Bucket="all", Key=key)]
            self.assert_same(self.get("all", key, IfMatch=listed["ETag"]), files[key])
            if key.startswith("data/"):
                replies.append(self.s3.get_object(Bucket="part", Key=key.removeprefix("data/")))
                self.assert_same(replies[1]["Body"].read(), files[key])
            self.assertEqual({(it["ETag"], it["ContentLength"]) for it in replies}, {(listed["ETag"], listed["Size"])})
        self.assertEqual(self.names("all", Delimiter="/"), ["README.md", "data.txt", "data/", "data0"])
        self.assertEqual(self.names("all", Delimiter="at"), ["README.md", "dat"])
        self.assertEqual(self.names("all", Prefix="data/t"), ["data/train.csv"])
        self.assertEqual(self.names("all", StartAfter="data/t"), ["data/train.csv", "data0"])
        self.assertEqual(self.names("part", Delimiter="/"), ["empty.csv", "shards/", "train.csv"])
        for absent in ("none/", "README.md/", "../"):
            self.assertEqual(self.names("all", Prefix=absent), [])
            self.assert_fails("NoSuchKey", self.get, "all", f"{absent}a")

    def test_a_moving_branch_never_mixes_versions(self) -> None:
        key = "model.safetensors"
        old, new = (random_model(it, 17 * MIB) for it in ("old", "new"))
        repository = self.hub.add("acme/model", old)
        commit = repository.refs["main"]
        unchecked = "acme/model,revalidate-after=never,ttl=1h"
        self.serve(kept=unchecked, squashed=unchecked, current="acme/model", fixed=f"acme/model@{commit}")
        # Each request needs a new link, for which the branch would name the new version.
        self.hub.downloads.link_uses = 1
        for bucket in ("kept", "squashed", "current"):
            self.assert_same(self.get(bucket, key, Range=f"bytes={16 * MIB}-"), old[key][16 * MIB :])
        self.assertEqual(self.names("current"), sorted(old))
        repository.commit(new | {"new": b""})
        self.assert_same(self.get("kept", key), old[key])
        self.assert_same(self.get("fixed", key), old[key])
        self.assertEqual(self.names("current"), [*sorted(new), "new"])
        self.assert_same(self.get("current", key), new[key])
        del repository.commits[commit]
        self.assert_same(self.get("squashed", key), new[key])

    def test_errors_name_their_cause(self) -> None:
        files = random_model("errors", MIB)
        self.hub.add("acme/model", files)
        self.hub.add("acme/gated", files, access="gated", readers=["alice"])
        token = self.sandbox.root / "token"
        token.write_text(self.hub.token("alice"))
        self.serve(
            f"--bucket=strict=hf://acme/model,origin-endpoint={self.hub.url}",
            model="acme/model",
            missing="acme/missing",
            hidden=f"acme/missing,origin-token-file={token}",
            revision="acme/model@none",
            gated="acme/gated",
            allowed=f"acme/gated,origin-token-file={token}",
        )
        for bucket, what in {"missing": "repository", "hidden": "repository", "revision": "revision"}.items():
            self.assert_fails(f"AccessDenied.*no such {what}", self.get, bucket, "config.json")
            self.assert_fails(f"AccessDenied.*no such {what}", self.names, bucket)
        self.assert_fails("AccessDenied.*is gated", self.get, "gated", "model.safetensors")
        self.assert_fails("origin-redirect-host", self.get, "strict", "model.safetensors")
        # The download host refuses requests that have the token.
        self.assert_same(self.get("allowed", "model.safetensors"), files["model.safetensors"])
        for write in (self.s3.put_object, self.s3.delete_object, self.s3.create_multipart_upload):
            self.assert_fails("AccessDenied.*does not support writes", write, Bucket="model", Key="config.json")

        self.hub.refuse_next(1)
        self.assertEqual(self.names("model"), sorted(files))
        self.hub.refuse_next(1)
        self.assertEqual(self.get("model", "config.json"), files["config.json"])
        self.hub.intercept = lambda _: Reply(200, {}, b"<html>")
        self.assert_fails("check origin-endpoint", self.names, "model")
        self.assert_fails("check origin-endpoint", self.get, "model", "README.md")
        self.hub.intercept = lambda _: Reply(429, {"RateLimit": '"resolvers";r=0;t=290'})
        self.assert_fails("limiting requests", self.get, "model", "README.md")

    def test_a_policy_names_a_repository(self) -> None:
        repository = self.hub.add("acme/model", {"a.json": b"1", "b.txt": b""})
        policies = self.sandbox.root / "policies"
        origin = "origin=hf://acme/model@main/{key}.json"
        policies.write_text(f"m:* {origin} origin-endpoint={self.hub.url} revalidate-after=1s")
        self.start("--policy-file", policies)
        self.assertIn("warmed 1 object", self.cache.warm("m:").stdout)
        self.assertEqual(self.cache.redis(b"GET m:a"), b"$1\r\n1\r\n")
        repository.commit({"a.json": b"2"})
        until(lambda: self.cache.redis(b"GET m:a") == b"$1\r\n2\r\n", "the key follows its branch")

    def test_the_model_streamer_loads_a_real_model(self) -> None:
        files = real_model()
        (self.sandbox.root / "expected.safetensors").write_bytes(files["model.safetensors"])
        commit = self.hub.add("acme/model", files).refs["main"]
        self.serve(model=f"acme/model@{commit}")
        environment = {
            "AWS_ENDPOINT_URL": self.cache.s3,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING": "0",
        }

        def stream() -> None:
            self.sandbox.run([sys.executable, "-c", STREAM], **environment)

        stream()
        until(lambda: not self.hub.requests_during(stream), "a commit is served without the hub")
