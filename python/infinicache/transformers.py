"""Loads and saves models of Hugging Face's transformers, and keeps the checkpoints of its `Trainer`."""

from __future__ import annotations

import copy
import json
import tempfile
import warnings
import weakref
from pathlib import Path
from typing import Any

import torch.distributed as dist
import transformers

from . import _config_files, _folder, safetensors
from ._base import strip_scheme
from ._client import Client, or_default
from ._group import Group
from ._model import Model
from ._steps import Steps, StepSave, check_keep

__all__ = ["CheckpointCallback", "from_pretrained", "save_pretrained"]

_TOKENIZER_FILES = "tokenizer", "vocab", "spiece", "sentencepiece"
# What transformers would ignore, because it gets no name.
_SOURCE_OPTIONS = "gguf_file", "revision", "subfolder", "token"
# What its auto classes keep from the configuration.
_MODEL_OPTIONS = "dtype", "generation_config", "quantization_config", "torch_dtype"


def from_pretrained(
    path: str,
    model_class: Any = None,
    *,
    variant: str | None = None,
    group: dist.ProcessGroup | None = None,
    client: Client | None = None,
    **options: Any,
) -> tuple[Any, Any]:
    """Returns a model with its configuration, and its tokenizer or None. No weights are written to disk.

    See `safetensors.load` for `path`, `variant` and `group`. `model_class` defaults to the architecture that the
    configuration names. `options`, such as `dtype` or `trust_remote_code`, are those of its `from_pretrained`.
    """
    for name in options.keys() & _SOURCE_OPTIONS:
        raise TypeError(f"{name} is not supported: use hf://OWNER/NAME@REVISION/DIRECTORY, and HF_TOKEN")
    temporary = tempfile.TemporaryDirectory(prefix="infinicache-")
    folder = temporary.name
    trusts_code = options.pop("trust_remote_code", False)
    with Group(group) as ranks:
        stored = Model.open(path, variant, client, ranks)
        files = ranks.once(lambda: _config_files.read(stored))
        _config_files.write(files, Path(folder))
        options = _with_config(folder, trusts_code, options)
        model_class = _choose_class(folder, trusts_code, options["config"], model_class)
        weights = stored.load(None)
    if "generation_config.json" in files:
        options.setdefault("generation_config", transformers.GenerationConfig.from_pretrained(folder))
    elif "generation_config" not in options:
        options["generation_config"] = transformers.GenerationConfig.from_model_config(json.loads(files["config.json"]))
    model = model_class.from_pretrained(None, state_dict=weights, **options)
    # An adapter records this as the name of its base.
    source = stored.commit.repository if stored.commit else stored.url(stored.directory)
    named = model[0] if options.get("output_loading_info") else model
    named.name_or_path = named.config.name_or_path = source
    if not any(name.startswith(_TOKENIZER_FILES) for name in files):
        temporary.cleanup()
        return model, None
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, trust_remote_code=trusts_code)
    tokenizer.name_or_path = source
    # Some tokenizers copy their files when they are saved.
    weakref.finalize(tokenizer, temporary.cleanup)
    return model, tokenizer


def _with_config(folder: str, trusts_code: bool, options: dict[str, Any]) -> dict[str, Any]:
    """Returns `options` with a `config` in place of those that override its fields."""
    if "config" in options:
        return options
    kept = {name: options.pop(name) for name in _MODEL_OPTIONS if name in options}
    config, unused = transformers.AutoConfig.from_pretrained(
        folder, return_unused_kwargs=True, trust_remote_code=trusts_code, **options
    )
    return {name: unused[name] for name in unused.keys() & options} | kept | {"config": config}


def _choose_class(folder: str, trusts_code: bool, config: Any, model_class: Any) -> Any:
    architecture = (config.architectures or [""])[0]
    for auto_class, reference in getattr(config, "auto_map", {}).items() if trusts_code else ():
        if auto_class == model_class.__name__ if model_class else str(reference).endswith(f".{architecture}"):
            return transformers.dynamic_module_utils.get_class_from_dynamic_module(reference, folder)
    if not model_class and not hasattr(transformers, architecture):
        raise ValueError(f"unknown architecture {architecture!r}: pass a model_class, such as AutoModelForCausalLM")
    # An auto class cannot load without a name.
    if (classes := getattr(model_class, "_model_mapping", None)) is not None:
        chosen: Any = classes[type(config)] if type(config) in classes else None
        if getattr(chosen, "config_class", None) is not type(config):
            raise ValueError(f"{model_class.__name__} has no single class for {config.model_type}: pass a concrete one")
        return chosen
    return model_class or getattr(transformers, architecture)


def save_pretrained(
    path: str,
    model: Any,
    tokenizer: Any = None,
    *,
    keep: int | None = None,
    group: dist.ProcessGroup | None = None,
    client: Client | None = None,
) -> None:
    """Saves a model, which may be sharded, with its configuration and tokenizer. See `safetensors.save`."""
    with Group(group), tempfile.TemporaryDirectory(prefix="infinicache-") as folder:
        is_special = getattr(model, "hf_quantizer", None) or hasattr(model, "peft_config")
        if is_special or not isinstance(model, transformers.PreTrainedModel):
            raise TypeError("expected a plain, unquantized PreTrainedModel; with an adapter, call merge_and_unload()")
        config = copy.deepcopy(model.config)
        config.architectures = [type(model).__name__.removeprefix("FSDP")]
        config.dtype = model.dtype
        for part in config, model.generation_config if model.can_generate() else None, tokenizer:
            if part is not None:
                part.save_pretrained(folder)
        paths = filter(Path.is_file, Path(folder).rglob("*"))
        files = {file.relative_to(folder).as_posix(): file.read_bytes() for file in paths}
        # Other programs expect the names and shapes of the hub, which transformers changes when it loads.
        tensors = transformers.core_model_loading.revert_weight_conversion(model, model.state_dict())
        # Of tied weights, the first is stored.
        tensors = dict(sorted(tensors.items(), key=lambda item: item[0] in model.all_tied_weights_keys))
    safetensors.save(path, tensors, files=files, keep=keep, group=group, client=client)


class CheckpointCallback(transformers.TrainerCallback):
    """Copies each checkpoint of a `Trainer` to `path/STEP`, and the newest one back when a `Trainer` is created.

    `checkpoint` is then its local directory, or None if there is none: pass that as `resume_from_checkpoint`. The last
    `keep` checkpoints remain, by default `save_total_limit`, and also the best one.
    """

    def __init__(self, path: str, *, keep: int | None = None, client: Client | None = None) -> None:
        check_keep(keep)
        self.checkpoint: str | None = None
        self._keep = keep
        self._steps = Steps(or_default(client), strip_scheme(path).rstrip("/"), _folder.LAYOUT)
        self._has_looked = False

    def on_init_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if "://" in str(args.output_dir):
            raise ValueError(f"output_dir must be a local directory, not {args.output_dir}")
        self.checkpoint = None
        with _world() as ranks:
            if (step := ranks.once(self._steps.latest)) is not None:
                if _folder.writes_for_disk(Path(args.output_dir), ranks):
                    self._restore(args, step)
                self.checkpoint = str(_local(args, step))
        self._has_looked = True

    def _restore(self, args: Any, step: int) -> None:
        _folder.download(self._steps.client, f"{self._steps.directory}/{step}", _local(args, step))
        file = _local(args, step) / "trainer_state.json"
        state = json.loads(file.read_bytes())
        if best := state.get("best_global_step"):
            try:
                if best != step:
                    _folder.download(self._steps.client, f"{self._steps.directory}/{best}", _local(args, best))
            except FileNotFoundError as error:
                warnings.warn(f"the best checkpoint is missing: {error}", stacklevel=2)
            else:
                # The other host may have had another output_dir.
                file.write_text(json.dumps(state | {"best_model_checkpoint": str(_local(args, best))}))

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Either mistake would train from the start, and overwrite the run's checkpoints.
        if not self._has_looked:
            raise ValueError("pass the CheckpointCallback to Trainer(callbacks=...), not to add_callback")
        if self.checkpoint and not state.global_step:
            raise ValueError(
                f"{self._steps.directory} has checkpoints: pass resume_from_checkpoint=callback.checkpoint to train, "
                "or use another path and output_dir"
            )

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        step = state.global_step
        with _world() as ranks:
            if ranks.rank == 0:
                save = StepSave(self._steps, step, self._keep or max(args.save_total_limit or 0, 0))
            directory = f"{self._steps.directory}/{step}"
            _folder.upload(self._steps.client, _local(args, step), directory, ranks, lambda: save.record())
            ranks.once(lambda: save.rotate(state.best_global_step))


def _world() -> Group:
    return Group(dist.group.WORLD if dist.is_initialized() else None)


def _local(args: Any, step: int) -> Path:
    return Path(args.output_dir, f"checkpoint-{step}")
