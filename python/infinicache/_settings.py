"""Reads a client's settings from its arguments and the environment."""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

# The name of the mirror's fallback. No bucket has a name that is this short.
HUB = "hf"
HUB_SCHEME = "hf://"


def variable(name: str) -> str | None:
    """Returns an environment variable, unless it is blank."""
    return os.environ.get(name, "").strip() or None


def access_key(key_id: str | None, secret: str | None) -> tuple[str, str] | None:
    """Returns the first pair of which either half is set. Halves from different places never mix."""
    hint = ""
    for prefix in "INFINICACHE", "AWS":
        if key_id is None and secret is None:
            key_id = variable(f"{prefix}_ACCESS_KEY_ID")
            secret = variable(f"{prefix}_SECRET_ACCESS_KEY")
            hint = f": set {prefix}_ACCESS_KEY_ID and {prefix}_SECRET_ACCESS_KEY"
    if bool(key_id) != bool(secret):
        raise ValueError(f"an access key needs both an ID and a secret{hint}")
    return (key_id, secret) if key_id and secret else None


def fallbacks(given: Mapping[str, str] | str | None) -> dict[str, str]:
    """Returns the URL for each bucket that has a fallback, and for `HUB`."""
    if given is None:
        given = variable("INFINICACHE_FALLBACK") or ""
    if isinstance(given, str):
        given = dict(entry.partition("=")[::2] for entry in re.split("[,\n]", given) if entry.strip())
    urls = {name.strip().lower(): url.strip() for name, url in given.items()}
    for name, url in urls.items():
        if not re.fullmatch(r"[\w.-]+", name) or "://" not in url:
            raise ValueError(f"invalid fallback {name!r}: expected BUCKET=URL or hf=URL, such as models=s3://my-models")
    # This is the hub's name in `--mirror`.
    if urls.get("huggingface", "").lower().startswith("http"):
        urls.setdefault(HUB, urls["huggingface"])
    return urls


@dataclasses.dataclass(frozen=True)
class Sources:
    """The places besides the buckets from which models and checkpoints are loaded."""

    fallback: dict[str, str] = dataclasses.field(default_factory=dict)
    mirror_url: str | None = None
    hf_token: str | None = dataclasses.field(default=None, repr=False)


def is_hub_url(path: object) -> bool:
    """Returns whether `path` has the hub's scheme."""
    return isinstance(path, str) and path.lower().startswith(HUB_SCHEME)


def mirror_url(sources: Sources) -> str | None:
    """Returns the mirror's URL, or None if the library is to ask the cache for it."""
    return sources.mirror_url or variable("INFINICACHE_MIRROR_URL") or variable("HF_ENDPOINT")


def hub_token(sources: Sources) -> str | None:
    """Returns the token that huggingface_hub would send."""
    if sources.hf_token is not None:
        return sources.hf_token or None
    is_disabled = (variable("HF_HUB_DISABLE_IMPLICIT_TOKEN") or "").upper() in ("1", "ON", "YES", "TRUE")
    return None if is_disabled else login_token()


def login_token() -> str | None:
    """Returns the token in `HF_TOKEN`, or else that of `hf auth login`."""
    if token := variable("HF_TOKEN") or variable("HUGGING_FACE_HUB_TOKEN"):
        return token
    home = variable("HF_HOME") or f"{variable('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    file = Path(os.path.expanduser(variable("HF_TOKEN_PATH") or f"{home}/token"))
    with contextlib.suppress(OSError, ImportError):
        if b"refresh_token" in file.with_name("stored_tokens").read_bytes():
            # This renews a token that expires soon, and rewrites its file.
            importlib.import_module("huggingface_hub").get_token()
    try:
        return file.read_text("utf-8-sig").strip() or None
    except OSError:
        return None
