"""Reads the files beside a model's weights, such as its configuration and tokenizer."""

from __future__ import annotations

import errno
import hashlib
import re
import warnings
from collections.abc import Mapping
from pathlib import Path

from ._client import directory_pages, run_batch, wait
from ._fallback import UNREACHABLE
from ._model import Model
from ._model_files import SAVED_BY, saved_files
from ._safetensors_header import sibling

# The subdirectories with the modules of sentence-transformers, and with chat templates.
_DIRECTORY = r"(\d+_[A-Z]\w+|additional_chat_templates)/"
_FILE = re.compile(
    rf"{_DIRECTORY}[^/]+|[^/.][^/]*\.(?i:bpe|codes|jinja|json|model|model\.v\w+|py|spm|tiktoken|txt|vocab)"
)
# The largest tokenizers have about 40 MB.
_MAX_BYTES = 512 << 20


def read(model: Model) -> dict[str, bytes]:
    """Returns the files by name. Raises OSError if they belong to another save than the weights."""
    client = model.client
    saved = saved_files(client, model.file)
    try:
        names = _list(model, "")
    except UNREACHABLE as error:
        if saved is None:
            raise
        warnings.warn(f"cannot list {model.directory}; using the files that were saved with it: {error}", stacklevel=2)
        names = []
    # A recorded file that has been evicted is an error, because the libraries would silently use defaults.
    names = sorted(filter(_FILE.fullmatch, {*names, *(saved or ())}))
    if not {"config.json", "params.json"} & set(names):
        raise FileNotFoundError(errno.ENOENT, "the model has no config.json", model.url(model.directory))
    files = run_batch((client._stat(sibling(f"{model.directory}/", name)) for name in names), wait)
    if (size := sum(file.size for file in files)) > _MAX_BYTES:
        raise ValueError(f"{model.directory}: its configuration files have {size} bytes, but the limit is {_MAX_BYTES}")
    contents = run_batch((client._get(file.path, etag=file.etag) for file in files), wait)
    found = {}
    for name, file, content in zip(names, files, contents, strict=True):
        # A file that the user has edited since lacks the mark.
        if not saved or SAVED_BY not in file.metadata or saved.get(name) == hashlib.sha256(content).hexdigest():
            found[name] = content
        elif name in saved:
            raise OSError(errno.ESTALE, "the file belongs to another save than the weights", file.path)
    return found


def _list(model: Model, subdirectory: str) -> list[str]:
    names = []
    start = len(model.directory) + 1
    for page in directory_pages(model.client, f"{model.directory}/{subdirectory}".rstrip("/")):
        names += [file.path[start:] for file in page.objects]
        for prefix in page.prefixes:
            if re.fullmatch(_DIRECTORY, prefix[start:]):
                names += _list(model, prefix[start:])
    return names


def write(files: Mapping[str, bytes], folder: Path) -> None:
    """Stores the result of `read` in a local directory."""
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
