"""Loads, saves and follows PyTorch models in the safetensors format."""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator, Mapping
from typing import Any

import torch
from torch.distributed import ProcessGroup

from ._base import strip_scheme
from ._buffers import span_of
from ._client import Client, or_default
from ._dtensor import local_reads, local_tensor
from ._follower import Follower
from ._group import Group
from ._load_log import logged_load
from ._model import Model, Select, agree
from ._model_writer import write
from ._stream import fill_together
from ._tensors import Read

__all__ = ["Select", "follow", "iterate", "load", "load_into", "save"]


def load(
    path: str,
    *,
    select: Select | None = None,
    variant: str | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> dict[str, torch.Tensor]:
    """Returns a model's tensors, in new CPU memory.

    `path` is a safetensors file, the index of a sharded model, or a directory with one model: either in a bucket, or
    `hf://OWNER/NAME[@REVISION][/PATH]` behind the mirror. `variant`, such as `fp16`, chooses among a directory's files.
    Raises ValueError if a file is invalid or the choice is ambiguous.

    `select` gets each tensor's name and stored shape. It returns the slices to load, `...` for all, or None to skip it.

    All ranks of `group` must make the call, each with its own `select`. What several of them want is read once.
    """
    with logged_load(path), Group(group) as ranks:
        return Model.open(path, variant, client, ranks).load(select)


def load_into(
    path: str,
    tensors: Mapping[str, torch.Tensor],
    *,
    select: Select | None = None,
    variant: str | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> None:
    """Fills existing tensors, such as a `state_dict()`, and converts to their dtypes. See `load` for the arguments.

    Before any tensor changes, raises KeyError if one is not in the model and no part of one that is, and ValueError
    if its shape differs. Other tensors of the model are not read. Of a DTensor, only this rank's shard is.
    """
    with logged_load(path), Group(group) as ranks:
        _check_mapping(tensors)
        model = Model.open(path, variant, client, ranks)
        stored = [name for name in tensors if name in model.tensors]
        for name in tensors:
            # The format stores tied weights, and views of a tensor, under only one name.
            if name not in model.tensors and not any(_is_part_of(tensors[name], tensors[it]) for it in stored):
                raise KeyError(f"{path} has no tensor {name!r}")
        reads = [Read(name, source, tensors[name]) for name, source in model.select(stored, select).items()]
        fill_together(model.client, [part for read in reads for part in local_reads(read)], ranks)


def iterate(
    path: str,
    *,
    select: Select | None = None,
    variant: str | None = None,
    device: torch.device | str = "cpu",
    progress: bool = False,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> Generator[tuple[str, torch.Tensor], None, None]:
    """Yields each name and tensor of a model, in no fixed order. See `load` for the other arguments.

    It reads up to 128 MiB ahead. Each tensor is in new memory on `device`. `progress` shows a bar, and requires tqdm.
    """
    with logged_load(path), Group(group, torch.device(device)) as ranks:
        yield from Model.open(path, variant, client, ranks).iterate(select, torch.device(device), progress)


def save(
    path: str,
    tensors: Mapping[str, torch.Tensor],
    *,
    files: Mapping[str, bytes] | None = None,
    keep: int | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> None:
    """Writes a model to the directory `path` in Hugging Face's layout, with further `files` such as `config.json`.

    The weights of an earlier model there are deleted once the new ones are complete, and so are its `files` if this
    save has any. All ranks of `group` must make the call, and share the work. DTensors and ShardedTensors require it,
    and are gathered one at a time.

    It warns of other weights there that a loader may take, such as an adapter. It raises FileExistsError after storing
    the model if `transformers_weights` in `config.json` leads a load to another file.

    It takes no snapshot, so do not change the tensors until it returns. `tensors` may be a mapping that loads or
    converts each tensor on access. Every rank accesses each one twice, and keeps none beyond its shard.

    With `keep`, `path` must be `DIRECTORY/STEP`, and the steps before the last `keep` complete models are deleted. The
    step is also published for `follow`. If only that fails, the OSError says so, and the save can be repeated.
    """
    with Group(group) as ranks:
        _check_mapping(tensors)
        directory = agree(strip_scheme(path), None, ranks)
        write(or_default(client), directory, tensors, files or {}, keep, ranks)


def follow(
    path: str,
    read: Callable[[str], Any] | None = None,
    *,
    timeout: float = 3600,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> Generator[tuple[int, Any], None, None]:
    """Yields the step and the tensors of the last save with `keep` to `path/STEP`, and then waits for the next.

    It skips the steps that were replaced meanwhile. A lower or repeated step counts too, as after a trainer's restart.
    Raises TimeoutError after waiting for `timeout` seconds, or longer by the client's timeout if the cache hangs.

    `read` replaces `load`: it gets the step's URL, and its result is yielded. If it fails while there is a newer step,
    it is called again for that, with a warning. Otherwise, or after five failures in a row, its exception is raised.
    Tensors that it fills in place may then be of two steps. After ConnectionError, TimeoutError or `EIO`, it is first
    retried for `timeout` seconds.

    All ranks of `group` must make the call, and get the same steps.
    """
    follower = Follower(or_default(client), path, group)
    while True:
        follower.wait(timeout)
        yield follower.read(read or functools.partial(load, group=group, client=client), timeout)


def _check_mapping(tensors: object) -> None:
    if not isinstance(tensors, Mapping):
        raise TypeError(f"expected tensors by name, such as a state_dict(), got {type(tensors).__name__}")


def _is_part_of(view: torch.Tensor, whole: torch.Tensor) -> bool:
    """Returns whether filling `whole` fills all of `view`."""
    view = local_tensor(view)
    whole = local_tensor(whole)
    if view.device != whole.device or view.untyped_storage().data_ptr() != whole.untyped_storage().data_ptr():
        return False
    if view.dtype == whole.dtype and view.is_set_to(whole):
        return True
    start = view.data_ptr() - whole.data_ptr()
    has_gaps = span_of(whole) != whole.nbytes
    return not has_gaps and view.numel() > 0 and start >= 0 and start + span_of(view) <= whole.nbytes
