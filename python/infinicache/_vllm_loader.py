"""Streams a model's weights into vLLM, which gets a local directory with everything else."""

from __future__ import annotations

import copy
import errno
import hashlib
import os
import re
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import torch
from vllm import envs
from vllm.distributed import get_pp_group, get_tp_group
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import DefaultModelLoader
from vllm.model_executor.model_loader.ep_weight_filter import should_skip_weight
from vllm.model_executor.models.utils import PPMissingLayer

from . import _config_files, _hub
from ._base import SCHEME
from ._client import Client, run_batch, wait
from ._group import Group
from ._model import Model
from ._safetensors_header import data_offset

# The key in the loader's configuration under which the workers get the result of `prepare`.
_PREPARED = "infinicache_model"


def check_interfaces() -> None:
    """Raises AttributeError if vLLM lacks something that would otherwise be overridden or set without effect."""
    for cls, names in (
        (DefaultModelLoader, "_get_weights_iterator get_all_weights load_model"),
        (EngineArgs, "create_engine_config hf_token load_format model revision served_model_name tokenizer"),
    ):
        for name in names.split():
            getattr(cls, name)


def prepare(arguments: Any) -> None:
    """Chooses the model's version, and replaces its name in vLLM's arguments with a local directory."""
    name = arguments.model
    if os.path.isdir(name):
        return
    model = Model.open(_url(name, arguments.revision), None, _client(arguments.hf_token), Group(None))
    files = _local_files(model)
    # vLLM reuses compiled code only under the same path, and recognizes some models by their names.
    digest = hashlib.sha256()
    for file, content in sorted(files.items()):
        digest.update(file.encode() + hashlib.sha256(content).digest())
    folder = Path(envs.VLLM_CACHE_ROOT, "infinicache", f"{digest.hexdigest()[:20]}-{quote(name, safe='')[-200:]}")
    _create(folder, files)
    prepared = {"folder": str(folder), "directory": model.url(model.directory), "file": model.url(model.file.path)}
    prepared["version"] = _version(model)
    arguments.model_loader_extra_config = {**arguments.model_loader_extra_config, _PREPARED: prepared}
    arguments.served_model_name = arguments.served_model_name or name
    arguments.model = str(folder)
    if arguments.tokenizer == name:
        arguments.tokenizer = str(folder)


def _url(name: str, revision: str | None) -> str:
    if "://" in name:
        return re.sub("(?i)^s3://", SCHEME, name)
    # If vLLM has read the configuration itself, the revision knows its commit.
    return f"{_hub.SCHEME}{name}@{quote(getattr(revision, 'resolved', revision or 'main'), safe='')}"


def _client(token: str | bool | None) -> Client:
    return Client(hf_token=None if token is None or token is True else token or "")


def _version(model: Model) -> str:
    return hashlib.sha256(repr([(file.path, file.etag) for file in model.shards()]).encode()).hexdigest()


def _local_files(model: Model) -> dict[str, bytes]:
    """Also returns the header of each shard, from which vLLM infers dtypes, quantized layers and tied weights."""
    shards = model.shards()
    starts = run_batch((model.client._get(file.path, 0, 8, file.etag) for file in shards), wait)
    ends = zip(shards, map(data_offset, shards, starts), strict=True)
    headers = run_batch((model.client._get(file.path, 0, end, file.etag) for file, end in ends), wait)
    names = [file.path.removeprefix(f"{model.directory}/") for file in shards]
    return _config_files.read(model) | dict(zip(names, headers, strict=True))


def _create(folder: Path, files: dict[str, bytes]) -> None:
    """Creates the directory in one step, unless it exists."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
        _config_files.write(files, new := Path(temporary, "new"))
        try:
            new.rename(folder)
        except OSError:
            if not folder.is_dir():
                raise


class Loader(DefaultModelLoader):
    """The base class checks that no parameter is left out, and loads the parts of a model that are local."""

    def __init__(self, load_config: Any) -> None:
        load_config = copy.copy(load_config)
        load_config.load_format = "auto"
        options = load_config.model_loader_extra_config = dict(load_config.model_loader_extra_config)
        self._prepared = options.pop(_PREPARED, {})
        self._is_distributed = options.pop("distributed", True)
        super().__init__(load_config)

    def download_model(self, model_config: Any) -> None:
        pass

    def load_model(self, vllm_config: Any, model_config: Any, **options: Any) -> Any:
        # Not every rank loads a draft model.
        if self._prepared and model_config is vllm_config.model_config:
            # Each host may have chosen its own version.
            for group in get_tp_group(), get_pp_group():
                if len(set(Group(group.cpu_group).gather(self._prepared["version"]))) > 1:
                    raise self._replaced()
            if not os.path.isdir(self._prepared["folder"]):
                model = Model.open(self._prepared["file"], None, _client(model_config.hf_token), Group(None))
                _create(Path(self._prepared["folder"]), _local_files(model))
        return super().load_model(vllm_config=vllm_config, model_config=model_config, **options)

    def get_all_weights(self, model_config: Any, model: torch.nn.Module) -> Any:
        self._token = model_config.hf_token
        self._mapper = getattr(model, "hf_to_vllm_mapper", None)
        # Only numbered layers, because an embedding of another stage may be tied to a weight of this one.
        missing = (name for name, module in model.named_modules() if isinstance(module, PPMissingLayer))
        self._other_stages = tuple(f"{name}." for name in missing if name.rpartition(".")[2].isdigit())
        return super().get_all_weights(model_config, model)

    def _get_weights_iterator(self, source: Any) -> Iterator[tuple[str, torch.Tensor]]:
        if not (url := self._find(source)):
            yield from super()._get_weights_iterator(source)
            return
        self.counter_before_loading_weights: float = self.counter_before_loading_weights or time.perf_counter()

        def select(name: str, _shape: object) -> Any:
            names = self._mapper.apply_list([source.prefix + name]) if self._mapper else [source.prefix + name]
            is_elsewhere = any(mapped.startswith(self._other_stages) for mapped in names)
            return None if is_elsewhere or should_skip_weight(name, self.local_expert_ids) else ...

        peers = get_tp_group()
        group = peers.device_group if peers.device.type == "cuda" else peers.cpu_group
        with Group(group if self._is_distributed and peers.world_size > 1 else None) as ranks:
            model = Model.open(url, None, _client(self._token), ranks)
            if url == self._prepared.get("file") and _version(model) != self._prepared["version"]:
                raise self._replaced()
            for name, tensor in model.iterate(select, ranks.device, self.load_config.use_tqdm_on_load):
                yield source.prefix + name, tensor

    def _find(self, source: Any) -> str | None:
        """Returns the URL of a source's weights, or None if they are local."""
        is_prepared = source.model_or_path == self._prepared.get("folder")
        if not is_prepared and os.path.isdir(source.model_or_path):
            return None
        patterns = source.allow_patterns_overrides or []
        if len(patterns) > 1 or "*" in "".join(patterns) or self.load_config.safetensors_load_strategy == "torchao":
            raise ValueError("the load format infinicache supports neither torchao nor weights that a pattern selects")
        parts = [part for part in (source.subfolder, *patterns) if part]
        if not is_prepared:
            return "/".join([_url(source.model_or_path, source.revision), *parts])
        return "/".join([self._prepared["directory"], *parts]) if parts else self._prepared["file"]

    def _replaced(self) -> OSError:
        return OSError(errno.ESTALE, "the model was replaced after vLLM read its configuration", self._prepared["file"])
