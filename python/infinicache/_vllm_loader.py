"""Streams a model's weights into vLLM, which gets a local directory with everything else.

vLLM's own loader decides what is loaded. It runs on tiny files with the model's names, and the stream then yields the
real tensors of the sequence that it has produced.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import errno
import functools
import glob
import hashlib
import os
import re
import tempfile
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import torch
from vllm.config.load import LoadConfig
from vllm.distributed import get_tp_group
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import DefaultModelLoader
from vllm.model_executor.models.utils import PPMissingLayer
from vllm.utils.cpu_resource_utils import get_cgroup_memory_limit

from . import _vllm_directory, _vllm_ranks, _vllm_reload
from ._base import SCHEME
from ._client import Client
from ._group import Group
from ._load_log import logged_load
from ._model_files import read_headers
from ._safetensors_header import Budget, Unsupported
from ._settings import HUB_SCHEME
from ._snapshot import Snapshot, Snapshots
from ._source import Source, retry_if_replaced
from ._tensors import Stored
from ._types import ObjectInfo
from ._vllm_check import LayoutCheck
from ._vllm_directory import logger
from ._vllm_weights import FileWeights, Layout, StreamedWeights, Tensors, Weights, describe

# The key in the loader's configuration under which the workers get the result of `prepare`.
_PREPARED = "infinicache_model"
# The key under which they get what `describe_start` has found.
_START = "infinicache_start"
# Ray's actors get only the variables with these prefixes.
_RAY_PREFIXES = "VLLM_RAY_EXTRA_ENV_VAR_PREFIXES_TO_COPY"
# The share of a container's memory that its ranks' streamed tensors may take. Beyond it, they map files instead.
_MAX_MEMORY_SHARE = 0.25
# The attributes with which vLLM's loader leaves out the tensors that a rank does not need.
_FILTERS = "local_expert_ids", "_encoder_only_lm_prefixes", "_encoder_only_weights_mapper"

# The number of ranks that share this container's memory, by the ID of each start whose main model is loaded here.
_local_ranks: dict[str, int] = {}


def check_interfaces() -> None:
    """Raises AttributeError if vLLM lacks something that would otherwise be overridden or set without effect."""
    for cls, names in (
        (DefaultModelLoader, "_get_weights_iterator _prepare_weights get_all_weights load_model load_weights"),
        (EngineArgs, "create_engine_config hf_token load_format model revision served_model_name tokenizer"),
    ):
        for name in names.split():
            getattr(cls, name)


def prepare(arguments: Any) -> None:
    """Chooses the model's version, and replaces its name in vLLM's arguments with a local directory."""
    prefixes = {*os.environ.get(_RAY_PREFIXES, "").split(","), "INFINICACHE_"} - {""}
    os.environ[_RAY_PREFIXES] = ",".join(sorted(prefixes))
    name = arguments.model
    if os.path.isdir(name):
        return
    snapshots = Snapshots(_client(arguments.hf_token), _url(name, arguments.revision), Group(None))

    def create() -> dict[str, Any]:
        snapshot = snapshots.take()
        if not {"config.json", "params.json"} & snapshot.files.keys():
            raise FileNotFoundError(errno.ENOENT, "the model has no config.json", snapshot.manifest.url)
        try:
            weights = _choose(DefaultModelLoader(LoadConfig()), snapshot, DefaultModelLoader.Source(name, None))[0]
        except RuntimeError:
            # The model's class may know where they are.
            weights = []
        return {
            "name": name,
            "url": "/".join(filter(None, [snapshot.manifest.url, snapshot.weights])),
            "weights": weights,
            "version": _version(snapshot, weights),
            "folder": str(_vllm_directory.create(snapshot, weights, name)),
        }

    prepared = retry_if_replaced(create)
    arguments.model_loader_extra_config = {**arguments.model_loader_extra_config, _PREPARED: prepared}
    arguments.served_model_name = arguments.served_model_name or name
    arguments.model = prepared["folder"]
    if arguments.tokenizer == name:
        arguments.tokenizer = prepared["folder"]


def describe_start(config: Any) -> None:
    """Records for the workers what their own configuration does not say. Raises ValueError for an unsupported mode."""
    parallel = config.parallel_config
    if parallel.enable_elastic_ep:
        raise ValueError(
            "infinicache does not support --enable-elastic-ep: "
            "the ranks cannot agree on a version of the model with those that join later"
        )
    # Each data-parallel engine of a dense model believes that it is the only one.
    has_replicas = not config.model_config.is_moe and parallel.distributed_executor_backend != "external_launcher"
    local_replicas = max(parallel.data_parallel_size_local, 1) if has_replicas else 1
    start = {"id": uuid.uuid4().hex, "local_replicas": local_replicas}
    config.load_config.model_loader_extra_config = {**config.load_config.model_loader_extra_config, _START: start}


def _url(name: str, revision: str | None) -> str:
    if "://" in name:
        return re.sub("(?i)^s3://", SCHEME, name)
    # If vLLM has read the configuration itself, the revision knows its commit.
    return f"{HUB_SCHEME}{name}@{quote(getattr(revision, 'resolved', revision or 'main'), safe='')}"


def _client(token: str | bool | None) -> Client:
    return Client()._with_hub_token(token)


def _version(snapshot: Snapshot, weights: list[str]) -> str:
    present = [name for name in weights if snapshot.files.get(name)]
    return _digest(_vllm_directory.stat(snapshot, present))


def _digest(files: Iterable[ObjectInfo]) -> str:
    versions = [(file.path, file.etag) for file in files]
    return hashlib.sha256(repr(versions).encode()).hexdigest()


def _replaced(url: str) -> OSError:
    return OSError(errno.ESTALE, "the model was replaced after vLLM started to read it", url)


def _choose(loader: Any, snapshot: Snapshot, source: Any) -> tuple[list[str], bool]:
    """Returns the files that vLLM takes for the weights of a source, and whether they are safetensors."""
    with tempfile.TemporaryDirectory(prefix="infinicache-") as folder:
        _vllm_directory.write_files(Path(folder), _vllm_directory.outline(snapshot))
        options = source.subfolder, None, source.fall_back_to_pt, source.allow_patterns_overrides
        try:
            _, paths, is_safetensors, *_ = loader._prepare_weights(folder, *options)
        except (RuntimeError, FileNotFoundError) as error:
            raise type(error)(str(error).replace(folder, snapshot.manifest.url)) from None
        return sorted(os.path.relpath(path, folder) for path in paths), is_safetensors


def _memory_per_rank(ranks: int) -> float:
    """Returns the bytes of main memory that the streamed tensors of one rank may take."""
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return _MAX_MEMORY_SHARE * min(physical, get_cgroup_memory_limit() or physical) / ranks


class _SourceLister(DefaultModelLoader):
    """A loader whose `get_all_weights` yields the model's sources in place of their tensors."""

    def _get_weights_iterator(self, source: Any) -> Iterator[Any]:
        yield source


class Loader(DefaultModelLoader):
    """The base class checks that no parameter is left out, and loads the parts of a model that are local."""

    def __init__(self, load_config: Any) -> None:
        load_config = copy.copy(load_config)
        load_config.load_format = "auto"
        options = load_config.model_loader_extra_config = dict(load_config.model_loader_extra_config)
        self._prepared = options.pop(_PREPARED, {})
        self._start = options.pop(_START, {})
        self._is_distributed = options.pop("distributed", True)
        # The tensors that the model has got, and the iterators from which it got them.
        self._layout: Layout = []
        self._streams = contextlib.ExitStack()
        super().__init__(load_config)

    def download_model(self, model_config: Any) -> None:
        pass

    def load_model(self, vllm_config: Any, model_config: Any, **options: Any) -> Any:
        prepared = self._prepared
        # Every rank loads the main model first. A later one is a draft, which only the last pipeline stage loads.
        if self._start and self._start["id"] not in _local_ranks:
            _local_ranks[self._start["id"]] = _vllm_ranks.count_local(model_config) * self._start["local_replicas"]
            # Each host may have chosen its own version.
            if len(_vllm_ranks.distinct(prepared.get("version"), model_config)) > 1:
                raise _replaced(prepared.get("url", model_config.model))
            if prepared and not os.path.isdir(prepared["folder"]):
                snapshot = Snapshots(_client(model_config.hf_token), prepared["url"], Group(None)).take()
                self._check_version(snapshot)
                _vllm_directory.create(snapshot, prepared["weights"], prepared["name"], Path(prepared["folder"]))
        return super().load_model(vllm_config=vllm_config, model_config=model_config, **options)

    def load_weights(self, model: Any, model_config: Any) -> None:
        _vllm_reload.install()
        self._layout = []
        # After an error, the other ranks wait in a broadcast until the stream is closed.
        with logged_load(self._prepared.get("url", model_config.model), logger), self._streams:
            super().load_weights(model, model_config)
        model._infinicache = _vllm_reload.History(
            model_config.model,
            LayoutCheck(self._layout),
            filters={name: value for name, value in vars(self).items() if name in _FILTERS},
            load_strategy=self.load_config.safetensors_load_strategy,
        )

    def get_all_weights(self, model_config: Any, model: torch.nn.Module) -> Tensors:
        return self._streams.enter_context(contextlib.closing(self._read_all(model_config, model)))

    def _read_all(self, model_config: Any, model: torch.nn.Module) -> Tensors:
        for weights in self.open_all(model_config, model):
            with contextlib.closing(weights.read()) as tensors:
                for name, tensor in tensors:
                    self._layout.append(describe(name, tensor))
                    yield name, tensor

    def open_all(self, model_config: Any, model: torch.nn.Module) -> list[Weights]:
        """Chooses a version of each of the model's sources. All tensor-parallel ranks must call it."""
        self._path = model_config.model
        self._history = getattr(model, "_infinicache", None)
        if self._history:
            # Otherwise a step would seem to have other tensors than the first model, such as the other ranks' experts.
            for name, value in self._history.filters.items():
                setattr(self, name, value)
            self.load_config.safetensors_load_strategy = self._history.load_strategy
        self._token = model_config.hf_token
        self._mapper = getattr(model, "hf_to_vllm_mapper", None)
        # Only numbered layers, because an embedding of another stage may be tied to a weight of this one.
        missing = (name for name, module in model.named_modules() if isinstance(module, PPMissingLayer))
        self._other_stages = tuple(f"{name}." for name in missing if name.rpartition(".")[2].isdigit())
        return [self._open(source) for source in _SourceLister(LoadConfig()).get_all_weights(model_config, model)]

    def _open(self, source: Any) -> Weights:
        # A model with secondary weights names its own directory when it is created, and a reload leaves that as it is.
        if self._history and source.model_or_path == self._history.first_path != self._path:
            source = dataclasses.replace(source, model_or_path=self._path, revision=None)
        is_prepared = source.model_or_path == self._prepared.get("folder")
        if not is_prepared and os.path.isdir(source.model_or_path):
            return FileWeights(None, functools.partial(self._get_weights_iterator, source))
        url = self._prepared["url"] if is_prepared else _url(source.model_or_path, source.revision)
        limit = _memory_per_rank(_local_ranks.get(self._start.get("id"), get_tp_group().world_size))
        with self.ranks as ranks:
            snapshot = Snapshots(_client(self._token), url, ranks).take()
            files, headers, obstacle = ranks.once(lambda: self._inspect(snapshot, source, is_prepared, limit))
            sequence = [] if obstacle else self._sequence(snapshot, source, headers)
        version = _digest(files.values())

        def fetch(obstacle: str) -> FileWeights:
            folder = self._fetch(snapshot, url, files, obstacle)
            if self._history and source.model_or_path == self._path != self._history.first_path:
                self._history.fetched[self._path] = folder
            fetched = dataclasses.replace(source, model_or_path=folder)
            return FileWeights(version, functools.partial(self._get_weights_iterator, fetched))

        if obstacle:
            return fetch(obstacle)
        return StreamedWeights(
            version=version,
            reader=snapshot.reader,
            sequence=sequence,
            ranks=ranks,
            is_of_other_stage=self._is_of_other_stage,
            shows_progress=self.load_config.use_tqdm_on_load,
            memory_limit=limit,
            fetch=fetch,
        )

    @functools.cached_property
    def ranks(self) -> Group:
        """The ranks that share the reads. Nested `with` blocks need the same object, to report a failure only once."""
        peers = get_tp_group()
        group = peers.device_group if peers.device.type == "cuda" else peers.cpu_group
        return Group(group if self._is_distributed and peers.world_size > 1 else None, peers.device)

    def _inspect(
        self, snapshot: Snapshot, source: Any, is_prepared: bool, limit: float
    ) -> tuple[dict[str, ObjectInfo], dict[str, dict[str, Stored | Unsupported]], str | None]:
        """Returns the files that vLLM chooses, their tensors, and the reason why they cannot be streamed, if any."""
        names, is_safetensors = _choose(self, snapshot, source)
        files = dict(zip(names, _vllm_directory.stat(snapshot, names), strict=True))
        # After the lookups, so that it covers them.
        if is_prepared:
            self._check_version(snapshot)
        if not is_safetensors:
            return files, {}, "its weights are not safetensors"
        if self.load_config.safetensors_load_strategy == "torchao":
            return files, {}, "torchao builds each tensor from several stored ones"
        headers = dict(zip(names, read_headers(snapshot.reader, list(files.values()), Budget()), strict=True))
        largest = max((tensor.span for tensors in headers.values() for tensor in tensors.values()), default=0)
        if largest > limit:
            return files, {}, f"each rank would need its own copy of a tensor of {largest >> 20} MiB"
        return files, headers, None

    def _fetch(self, snapshot: Snapshot, url: str, files: dict[str, ObjectInfo], obstacle: str) -> str:
        """Returns a real directory with these weights, of which the ranks of a host fetch one copy."""
        if snapshot.weights:
            raise ValueError(f"{url}: name the model's directory, because {obstacle}")
        folder = _vllm_directory.path_for(url, list(files))
        logger.warning("Cannot stream %s, because %s. Fetching its weights to %s instead.", url, obstacle, folder)
        include = [*map(glob.escape, files), "*.index.json"]
        shows_progress = self.load_config.use_tqdm_on_load
        Source(snapshot.client, snapshot.manifest.url, include, progress=shows_progress).fetch(str(folder))
        # The fetch has resolved the name again.
        if [file.etag for file in _vllm_directory.stat(snapshot, files)] != [file.etag for file in files.values()]:
            raise _replaced(url)
        return str(folder)

    def _sequence(
        self, snapshot: Snapshot, source: Any, headers: dict[str, dict[str, Stored | Unsupported]]
    ) -> list[tuple[str, Stored]]:
        """Returns the tensors that vLLM's own loader would yield, in its order."""
        files = list(headers.values())
        probes = {name: _vllm_directory.probe(at, list(tensors)) for at, (name, tensors) in enumerate(headers.items())}
        shows_progress = self.load_config.use_tqdm_on_load
        with tempfile.TemporaryDirectory(prefix="infinicache-") as folder:
            _vllm_directory.write_files(Path(folder), _vllm_directory.outline(snapshot) | probes)
            self.load_config.use_tqdm_on_load = False
            try:
                yielded = self._get_weights_iterator(dataclasses.replace(source, model_or_path=folder))
                found = [(name, files[int(number)][name.removeprefix(source.prefix)]) for name, number in yielded]
            finally:
                self.load_config.use_tqdm_on_load = shows_progress
        sequence = []
        for name, tensor in found:
            if isinstance(tensor, Unsupported):
                raise ValueError(tensor.describe(name))
            sequence.append((name, tensor))
        return sequence

    def _is_of_other_stage(self, name: str) -> bool:
        if not self._other_stages:
            return False
        names = self._mapper.apply_list([name]) if self._mapper else [name]
        return any(mapped.startswith(self._other_stages) for mapped in names)

    def _check_version(self, snapshot: Snapshot) -> None:
        try:
            is_same = _version(snapshot, self._prepared["weights"]) == self._prepared["version"]
        except FileNotFoundError:
            is_same = False
        if not is_same:
            raise _replaced(self._prepared["url"])
