"""Builds container images that runtimes can unpack."""

import gzip
import hashlib
import io
import json
import random
import tarfile

from .system import MIB

# The media types of an index, a manifest, a configuration and a layer.
OCI = [f"application/vnd.oci.image.{it}" for it in ("index.v1+json", "manifest.v1+json", "config.v1+json")]
OCI.append("application/vnd.oci.image.layer.v1.tar+gzip")
DOCKER = [
    f"application/vnd.docker.{it}"
    for it in (
        "distribution.manifest.list.v2+json",
        "distribution.manifest.v2+json",
        "container.image.v1+json",
        "image.rootfs.diff.tar.gzip",
    )
]
ACCEPT = ", ".join(OCI[:2] + DOCKER[:2])


def digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def descriptor(media_type, content, **more):
    return {"mediaType": media_type, "digest": digest(content), "size": len(content), **more}


def document(**fields):
    """Returns JSON with an unusual layout, whose digest changes if a mirror encodes it again."""
    return json.dumps(fields, indent=3).encode() + b"\n"


def archive(name, content):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


class Image:
    """An index with an image for each architecture. Each has layers of random files of `sizes`."""

    def __init__(self, seed, sizes=(9 * MIB, 200_000, 10), architectures=("amd64",), types=OCI):
        index_type, manifest_type, config_type, layer_type = types
        # `manifests` maps digests to media types and bytes. The index is last.
        self.blobs, self.manifests, listed = {}, {}, []
        for architecture in architectures:
            generator, platform = random.Random(f"{seed} {architecture}"), {"architecture": architecture, "os": "linux"}
            archives = [archive(f"file{at}", generator.randbytes(size)) for at, size in enumerate(sizes)]
            layers = [gzip.compress(it, compresslevel=0, mtime=0) for it in archives]
            config = document(**platform, config={}, rootfs={"type": "layers", "diff_ids": list(map(digest, archives))})
            manifest = document(
                schemaVersion=2,
                mediaType=manifest_type,
                config=descriptor(config_type, config),
                layers=[descriptor(layer_type, it) for it in layers],
            )
            self.blobs |= {digest(it): it for it in [*layers, config]}
            self.manifests[digest(manifest)] = manifest_type, manifest
            listed.append(descriptor(manifest_type, manifest, platform=platform))
        self.index = document(schemaVersion=2, mediaType=index_type, manifests=listed)
        self.digest = digest(self.index)
        self.manifests[self.digest] = index_type, self.index
        # The digest of the first layer.
        self.layer = next(iter(self.blobs))
        self.contents = self.blobs | {name: content for name, (_, content) in self.manifests.items()}
        self.size = sum(map(len, self.contents.values()))
