import os
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import mirrored
import pytest
from harness import KEY_ID, ROOT, SECRET, Cache, Minio

from infinicache import Client

for name in [it for it in os.environ if it.startswith(("AWS_", "HF_", "HUGGING_FACE_", "INFINICACHE_", "MINIO_"))]:
    del os.environ[name]
os.environ.update(
    AWS_ACCESS_KEY_ID=KEY_ID,
    AWS_SECRET_ACCESS_KEY=SECRET,
    AWS_REGION="us-east-1",
    AWS_EC2_METADATA_DISABLED="true",
    DO_NOT_TRACK="1",
    GLOO_SOCKET_IFNAME="lo",
    HF_HOME=str(ROOT / "target/tmp/huggingface"),
    HF_HUB_DISABLE_TELEMETRY="1",
    HF_HUB_OFFLINE="1",
    OMP_NUM_THREADS="1",
    VLLM_HOST_IP="127.0.0.1",
    VLLM_NO_USAGE_STATS="1",
    VLLM_TARGET_DEVICE="cpu",
    no_proxy="127.0.0.1",
    NO_PROXY="127.0.0.1",
)


@pytest.fixture(scope="session")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    with closing(Minio(tmp_path_factory.mktemp("origin"))) as origin:
        yield origin


@pytest.fixture(scope="session", autouse=True)
def cache(tmp_path_factory: pytest.TempPathFactory, origin: Minio) -> Iterator[Cache]:
    """The cache that the environment names, with the variables of the operator's client Secret."""
    buckets = [
        "scratch",
        "small,quota=1MiB,evict=never",
        "models=s3://origin/models",
        "results=s3://origin/results,write=through",
        "ckpt=s3://origin/ckpt,write=back,survive=nodes",
    ]
    folder = tmp_path_factory.mktemp("cache")
    with closing(Cache(folder, buckets, AWS_ENDPOINT_URL=origin.url, AWS_ALLOW_HTTP="true")) as cache:
        os.environ["AWS_ENDPOINT_URL"] = cache.url
        yield cache


@pytest.fixture
def own_cache(tmp_path: Path) -> Iterator[Cache]:
    """A cache that the test may break."""
    with closing(Cache(tmp_path, ["scratch"])) as cache:
        yield cache


@pytest.fixture(scope="session")
def client(cache: Cache) -> Client:
    return cache.client()


@pytest.fixture(scope="module")
def mirror() -> Iterator[mirrored.Mirror]:
    """The mirror that the environment names."""
    with mirrored.start() as mirror, pytest.MonkeyPatch.context() as patch:
        patch.setenv("INFINICACHE_MIRROR_URL", mirror.url)
        yield mirror


@pytest.fixture
def path() -> str:
    return f"scratch/{uuid.uuid4().hex}"


@pytest.fixture
def patient_saves(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a save wait for its lookups even on a busy machine."""
    monkeypatch.setattr("infinicache._background.LOOKUP_TIMEOUT", 60)
