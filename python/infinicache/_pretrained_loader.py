"""Runs transformers' own `from_pretrained` on a directory in memory."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import weakref
from pathlib import PurePosixPath
from typing import Any

import torch
import transformers

from ._lazy_directory import LazyDirectory
from ._snapshot import ADAPTER_CONFIG, TOKENIZER_FILES, Snapshot

_CONFIG = "config.json"
# Files with such names may be a tokenizer.
_TOKENIZER_PREFIXES = "tokenizer", "vocab", "spiece", "sentencepiece", "tekken"
# The weights that transformers finds by itself, with any variant.
_USUAL_WEIGHTS = re.compile(r"(pytorch_|adapter_)?model(\.\w+)?\.(safetensors|bin)(\.index(\.\w+)?\.json)?")


def is_model_class(kind: Any) -> bool:
    """Returns whether this loads a model of transformers, and not a processor or another library's model."""
    if not isinstance(kind, type):
        return False
    is_auto = kind.__name__.startswith("AutoModel") and kind.__module__.startswith("transformers.")
    return is_auto or issubclass(kind, transformers.PreTrainedModel)


def with_usual_name(snapshot: Snapshot, options: dict[str, Any]) -> Snapshot:
    """Presents a directory's only safetensors model under the usual name, if transformers would find none."""
    names = [name for name in snapshot.files if "/" not in name and not name.startswith(".")]
    is_chosen = any(options.get(name) for name in ("gguf_file", "subfolder", "variant"))
    if snapshot.weights or is_chosen or any(map(_USUAL_WEIGHTS.fullmatch, names)):
        return snapshot
    indexes = [name for name in names if name.endswith(".safetensors.index.json")]
    candidates = indexes or [name for name in names if name.endswith(".safetensors")]
    if len(candidates) != 1 or re.search(r"\d-of-\d", candidates[0]):
        return snapshot
    return snapshot.with_weights(candidates[0])


class Load:
    """One call of `from_pretrained`, in each rank."""

    def __init__(self, snapshot: Snapshot, directory: LazyDirectory, options: dict[str, Any]) -> None:
        self._snapshot = snapshot
        self._directory = directory
        self._options = options
        self._subfolder = str(options.get("subfolder", ""))
        self._trusts_code = bool(options.get("trust_remote_code"))
        self._location = {name: options[name] for name in ("subfolder", "gguf_file") if options.get(name)}
        paths = map(PurePosixPath, snapshot.files)
        self._names = {path.name for path in paths if path.parent == PurePosixPath(self._subfolder)}

    def _in_subfolder(self, name: str) -> str:
        return os.path.normpath(os.path.join(self._subfolder, name))

    def _fetch(self, *names: str) -> None:
        self._directory.fetch(map(self._in_subfolder, names))

    def run(self, model_class: Any) -> tuple[Any, Any]:
        """Returns the model, and the tokenizer or None."""
        directory = self._directory
        if not model_class and not (_CONFIG in self._names or self._options.get("config")):
            raise FileNotFoundError(errno.ENOENT, self._without_config(), self._snapshot.manifest.url)
        # These are guesses, which spare rounds. The last is opened only after all weights.
        code = [name for name in self._names if name.endswith(".py") and self._trusts_code]
        self._fetch(_CONFIG, ADAPTER_CONFIG, *code, "generation_config.json")
        config = directory.run(self._read_config)
        model_class = model_class or self._named_class(config)
        tokenizer = self._load_tokenizer()
        before_weights = {name for name in directory.fetched if not name.endswith(".gguf")}
        if is_model_class(model_class):
            self._fetch_likely_weights(config)
        result = self._load_model(model_class, config)

        model = result[0] if self._options.get("output_loading_info") else result
        self._rename(model, tokenizer)
        # Offloaded layers are read from the files again, and tokenizers and processors may copy theirs in a save.
        if "disk" in (getattr(model, "hf_device_map", None) or {}).values() or not is_model_class(model_class):
            users = [model, tokenizer]
        else:
            directory.free(directory.fetched - before_weights)
            users = [tokenizer]
        for user in users:
            if user is not None:
                weakref.finalize(user, _keep, directory.memory)
        return result, tokenizer

    def _without_config(self) -> str:
        if ADAPTER_CONFIG in self._names:
            return "the directory has an adapter and no config.json: pass a model_class, such as AutoModelForCausalLM"
        if self._options.get("gguf_file"):
            return "the model has no config.json: pass a model_class, such as AutoModelForCausalLM"
        return "the model has no config.json"

    def _read_config(self) -> dict[str, Any]:
        given = self._options.get("config")
        if isinstance(given, transformers.PreTrainedConfig):
            return given.to_dict()
        if not given and _CONFIG not in self._names:
            return {}
        return transformers.PreTrainedConfig.get_config_dict(given or self._directory.path, subfolder=self._subfolder)[
            0
        ]

    def _named_class(self, config: dict[str, Any]) -> Any:
        architecture = (self._options.get("architectures") or config.get("architectures") or [""])[0]
        for auto_class, reference in (config.get("auto_map") or {}).items() if self._trusts_code else ():
            if str(reference).endswith(f".{architecture}") and hasattr(transformers, auto_class):
                return getattr(transformers, auto_class)
        if not hasattr(transformers, architecture):
            advice = "a model_class, such as AutoModelForCausalLM"
            if config.get("auto_map") and not self._trusts_code:
                advice = f"trust_remote_code=True to run the model's own code, or {advice}"
            raise ValueError(f"unknown architecture {architecture!r}: pass {advice}")
        return getattr(transformers, architecture)

    def _load_tokenizer(self) -> Any:
        has_files = any(name.startswith(_TOKENIZER_PREFIXES) for name in self._names)
        if not has_files and "gguf_file" not in self._location:
            return None
        self._fetch(*TOKENIZER_FILES, "chat_template.jinja")
        before = set(self._directory.fetched)
        location = {"subfolder": self._subfolder} if has_files else self._location

        def load() -> Any:
            path = self._directory.path
            try:
                return transformers.AutoTokenizer.from_pretrained(path, trust_remote_code=self._trusts_code, **location)
            except Exception as error:
                return error

        outcome = self._directory.run(load)
        # Without any file of its own, transformers fails or makes up an empty tokenizer.
        has_opened_more = self._directory.fetched != before or not self._directory.is_watched
        if not (has_opened_more or self._names & TOKENIZER_FILES):
            return None
        if isinstance(outcome, Exception):
            raise self._explain(outcome)
        return outcome

    def _fetch_likely_weights(self, config: dict[str, Any]) -> None:
        options = self._options
        if options.get("gguf_file") or options.get("use_safetensors") is False or config.get("transformers_weights"):
            return
        infix = f".{options['variant']}" if options.get("variant") else ""
        single = f"model{infix}.safetensors"
        index = f"model.safetensors.index{infix}.json"
        self._fetch(single if single in self._names else index, "adapter_model.safetensors")
        if self._in_subfolder(index) in self._directory.fetched:
            self._directory.fetch(self._directory.shards_of(self._in_subfolder(index)))

    def _load_model(self, model_class: Any, config: dict[str, Any]) -> Any:
        url = self._snapshot.manifest.url
        options = dict(self._options)
        # transformers would ask on the terminal instead.
        if getattr(model_class, "__module__", "").startswith("transformers.models.auto"):
            options["trust_remote_code"] = self._trusts_code
        weights = self._snapshot.weights
        if weights and config.get("transformers_weights") not in (None, weights):
            raise ValueError(
                f"{url}: config.json names {config['transformers_weights']!r} as the weights, not {weights!r}"
            )
        if weights:
            options["output_loading_info"] = True
            if config.get("transformers_weights"):
                options["transformers_weights"] = None
        restore_generators = _save_generators()

        def load() -> Any:
            # A discarded round must not change the values of new layers.
            restore_generators()
            return model_class.from_pretrained(self._directory.path, **options)

        try:
            result = self._directory.run(load)
        except (OSError, ValueError) as error:
            raise self._explain(error) from None
        if not weights:
            return result
        # transformers only logs this, because it never chooses such a file.
        model, report = result
        if 2 * len(report["missing_keys"]) > len(model.state_dict()):
            raise ValueError(f"{url}: {weights!r} does not have the weights of a {type(model).__name__}")
        return result if self._options.get("output_loading_info") else model

    def _explain(self, error: Exception) -> Exception:
        """Makes an error of transformers name the source instead of a directory that no longer exists."""
        if len(error.args) == 1 and isinstance(text := error.args[0], str):
            text = text.replace(self._directory.path, self._snapshot.manifest.url)
            has_weights = any(map(_USUAL_WEIGHTS.fullmatch, self._names - {"adapter_model.safetensors"}))
            if ADAPTER_CONFIG in self._names and not has_weights:
                text += (
                    " The directory has an adapter. transformers looks for its base beside a config.json, or else on "
                    "the hub or the local disk. If that fails, load the base first, and then call "
                    "model.load_adapter(infinicache.fetch_directory(ADAPTER))."
                )
            error.args = (text,)
        return error

    def _rename(self, model: Any, tokenizer: Any) -> None:
        """Replaces the temporary path, which an adapter would record as the name of its base."""
        commit = self._snapshot.commit
        source = commit.repository if commit else self._snapshot.manifest.url
        if self._snapshot.named_file and not commit:
            source += f"/{self._snapshot.named_file}"
        modules = list(model.modules()) if isinstance(model, torch.nn.Module) else [model]
        for part in *modules, *(vars(module).get("config") for module in modules), tokenizer:
            if getattr(part, "name_or_path", None) == self._directory.path:
                # The classes of other libraries may not allow it.
                with contextlib.suppress(AttributeError):
                    part.name_or_path = source  # type: ignore[union-attr]
        for adapter in getattr(model, "peft_config", {}).values():
            if adapter.base_model_name_or_path == self._directory.path:
                adapter.base_model_name_or_path = source


def _keep(_: object) -> None:
    """Does nothing. As a finalizer, it keeps its argument alive for as long as another object."""


def _save_generators() -> Any:
    """Returns a function that gives PyTorch's random generators their current state."""
    cpu = torch.get_rng_state()
    gpus = torch.cuda.get_rng_state_all() if torch.cuda.is_initialized() else []

    def restore() -> None:
        torch.set_rng_state(cpu)
        torch.cuda.set_rng_state_all(gpus)
        # A process that had not used a GPU yet has got these generators since.
        for generator in torch.cuda.default_generators[len(gpus) :]:
            generator.manual_seed(generator.initial_seed())

    return restore
