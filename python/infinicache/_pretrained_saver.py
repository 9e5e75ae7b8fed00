"""Runs a model's own `save_pretrained` in a temporary directory, and publishes that."""

from __future__ import annotations

import contextlib
import copy
import errno
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
import transformers
from safetensors import SafetensorError

from . import _adapters, _folder, _model_writer
from ._client import Client
from ._dtensor import is_dtensor
from ._given_tensors import first_names
from ._group import Group
from ._native import INDEX, SINGLE_FILE
from ._steps import rotation_for


def save(
    client: Client, directory: str, model: Any, tokenizer: Any, keep: int | None, ranks: Group, options: dict[str, Any]
) -> None:
    """See `transformers.save_pretrained`."""
    _check(model, options)
    # This is the model inside a wrapper that forwards the method, as that of `torch.compile` does.
    model = getattr(model.save_pretrained, "__self__", model)
    _model_writer.check_directory(directory, keep)
    _adapters.expose_resized_base(model, client)
    # transformers gathers only what it has sharded itself, with all ranks, and then writes in rank 0.
    gathers = getattr(getattr(model, "config", None), "distributed_config", None) is not None
    tensors = options.get("state_dict") or model.state_dict()
    with tempfile.TemporaryDirectory(prefix="infinicache-") as temporary:
        folder = Path(temporary)
        if not gathers and any(map(is_dtensor, tensors.values())):
            stored = _sharded_tensors(model, tensors, options, ranks)
            _write(folder, model, tokenizer, {"state_dict": {}})
            files = {name: (folder / name).read_bytes() for name in _folder.names_in(folder)}
            _model_writer.write(client, directory, stored, files, keep, ranks, stores_aliases=True, keeps_files=True)
            return
        if gathers:
            model.save_pretrained(temporary, **options)
            if _folder.names_in(folder):
                _write(folder, None, tokenizer, {})
                _publish(client, directory, folder, keep, options.get("variant"))
        elif ranks.rank == 0:
            _write(folder, model, tokenizer, options)
            _publish(client, directory, folder, keep, options.get("variant"))


def _check(model: Any, options: dict[str, Any]) -> None:
    kind = type(model).__name__
    if not isinstance(model, torch.nn.Module) or not hasattr(model, "save_pretrained"):
        advice = ": it wraps the model, so pass its module" if hasattr(model, "module") else ""
        raise TypeError(f"expected a torch.nn.Module with save_pretrained, not a {kind}{advice}")
    has_pieces = kind == "FullyShardedDataParallel" or any(hasattr(it, "ds_id") for it in model.parameters())
    if has_pieces and not options.get("state_dict"):
        raise TypeError("FSDP1 and ZeRO-3 leave only pieces of the weights in a model: pass a gathered state_dict")
    for name in options.keys() & {"distributed_checkpoint", "is_main_process"}:
        raise TypeError(f"{name} is not supported, because all ranks save one model together: pass group")


def _write(folder: Path, model: Any, tokenizer: Any, options: dict[str, Any]) -> None:
    try:
        if model is not None:
            with _saving_in_this_rank(model):
                model.save_pretrained(str(folder), **options)
        if tokenizer is not None:
            tokenizer.save_pretrained(str(folder))
    except (OSError, SafetensorError) as error:
        # The safetensors library has no class for a full disk.
        advice = "the temporary directory needs room for the whole model, and TMPDIR chooses it"
        raise OSError(getattr(error, "errno", None) or errno.EIO, f"{error}: {advice}", str(folder.parent)) from error


@contextlib.contextmanager
def _saving_in_this_rank(model: Any) -> Iterator[None]:
    """In any other rank than the job's first, transformers would return without writing a file."""
    vars(model)["should_save_on_this_rank"] = lambda _: True
    try:
        yield
    finally:
        del vars(model)["should_save_on_this_rank"]


def _publish(client: Client, directory: str, folder: Path, keep: int | None, variant: str | None) -> None:
    """Stores `folder`. As in a local directory, the files of earlier saves stay, other than their weights."""
    names = _folder.names_in(folder)
    if not names:
        raise OSError(f"{directory}: the model's save_pretrained has written no file")
    if {INDEX, SINGLE_FILE} & set(names):
        _model_writer.write_folder(client, directory, folder, keep)
        return
    # An adapter or a variant has no index that could switch to new names.
    rotation = rotation_for(client, directory, keep, _folder.LAYOUT)
    _folder.upload(client, folder, directory, Group(None), variant=variant, keeps_files=True)
    if rotation:
        rotation.publish()
        rotation.rotate()


def _sharded_tensors(model: Any, tensors: dict[str, Any], options: dict[str, Any], ranks: Group) -> dict[str, Any]:
    """Returns the tensors to store, after checking that a load restores everything from them."""
    if hasattr(model, "peft_config"):
        raise TypeError("cannot save a sharded model with an adapter: call merge_and_unload() before sharding it")
    if getattr(model, "hf_quantizer", None) or not isinstance(model, transformers.PreTrainedModel):
        raise TypeError(f"cannot save a sharded {type(model).__name__}: expected an unquantized PreTrainedModel")
    for name in options.keys() - {"state_dict"}:
        raise TypeError(f"{name} is not supported for a sharded model")
    # A load starts from such a model. Sharding gives the class a subclass, whose constructor undoes that.
    with torch.device("meta"):
        fresh = type(model)(copy.deepcopy(model.config))
    for name, expected in fresh.state_dict().items():
        if name not in tensors or tensors[name].shape != expected.shape:
            raise ValueError(f"a load would not restore {name}: the model's layers differ from its configuration")
    for name in tensors.keys() - fresh.state_dict().keys():
        raise ValueError(f"a load would not restore {name}: a new {type(fresh).__name__} has no such tensor")
    sources = fresh.all_tied_weights_keys
    first = first_names(tensors)
    tied = {name for name, source in sources.items() if name in first and first[name] == first.get(source)}
    # A rank may hold no part of a tensor, and all must store the same names.
    tied = ranks.once(lambda: tied)
    # Other programs expect the names and shapes of the hub, which transformers changes when it loads.
    untied = {name: tensor for name, tensor in tensors.items() if name not in tied}
    return transformers.core_model_loading.revert_weight_conversion(model, untied)
