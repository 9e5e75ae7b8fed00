"""Content that follows from its name, so that any pod can check what another has written."""

import hashlib
import random


def content(name: str, size: int) -> bytes:
    return random.Random(name).randbytes(size)


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def model(name: str, size: int) -> dict[str, bytes]:
    """Returns the files of a model with `size` bytes of weights."""
    shards = {f"shards/{it}.safetensors": content(f"{name}/{it}", size // 2) for it in range(2)}
    return {"README.md": f"# {name}\n".encode(), "config.json": b"{}", **shards}
