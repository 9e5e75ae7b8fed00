"""Asks `from_pretrained` of transformers or diffusers which weights a directory has, and runs `save_pretrained`.

The frameworks have an environment of their own, in which this file runs as a program.
"""

import functools
import json
import subprocess
import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any

TENSORS = ["a", "b", "c"]

# The value of each tensor, or None if the load fails or leaves one out.
Loaded = list[float] | None


class Loaders:
    def __init__(self, python: str | Path) -> None:
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._process = subprocess.Popen([python, __file__], **pipes)
        self._ask = functools.lru_cache(1024)(self._ask_process)

    def load(self, files: dict[str, bytes], framework: str, variant: str | None) -> Loaded:
        """Loads a directory that has these files, and a configuration of the tiny model."""
        return self._ask(frozenset(files.items()), framework, variant) if files else None

    def _ask_process(self, files: frozenset[tuple[str, bytes]], framework: str, variant: str | None) -> Loaded:
        with tempfile.TemporaryDirectory() as folder:
            for name, data in [*files, ("config.json", b"{}")]:
                Path(folder, name).write_bytes(data)
            return self._call("load", folder, framework, variant)

    def save(self, folder: Path, framework: str, variant: str | None, version: int) -> None:
        """Saves the tiny model in one file, with `version` in each tensor."""
        self._call("save", str(folder), framework, variant, version)

    def _call(self, *request: object) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


def _add_parameters(model: Any) -> None:
    import torch

    for name in TENSORS:
        model.register_parameter(name, torch.nn.Parameter(torch.zeros(1)))


@functools.cache
def _transformers() -> Any:
    import transformers

    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()

    class Tiny(transformers.PreTrainedModel):
        config_class = transformers.PreTrainedConfig

        def __init__(self, config: Any) -> None:
            super().__init__(config)
            _add_parameters(self)
            self.post_init()

    return Tiny


@functools.cache
def _diffusers() -> Any:
    import diffusers

    diffusers.logging.set_verbosity(diffusers.logging.CRITICAL)
    diffusers.logging.disable_progress_bar()
    warnings.filterwarnings("ignore", "This serialization format is now deprecated")

    class Tiny(diffusers.ModelMixin, diffusers.ConfigMixin):
        @diffusers.configuration_utils.register_to_config
        def __init__(self) -> None:
            super().__init__()
            _add_parameters(self)

    return Tiny


def _save(folder: str, framework: str, variant: str | None, version: int) -> None:
    model = _diffusers()() if framework == "diffusers" else _transformers()(_transformers().config_class())
    for name in TENSORS:
        getattr(model, name).data.fill_(version)
    model.save_pretrained(folder, variant=variant)


def _load(folder: str, framework: str, variant: str | None) -> Loaded:
    kind = _diffusers() if framework == "diffusers" else _transformers()
    options = {"low_cpu_mem_usage": False} if framework == "diffusers" else {}
    try:
        model, report = kind.from_pretrained(folder, variant=variant, output_loading_info=True, **options)
    except Exception:
        # Each format has its own errors for a damaged file. The callers check that whole models do load.
        return None
    return None if report["missing_keys"] else [getattr(model, name).item() for name in TENSORS]


if __name__ == "__main__":
    replies, sys.stdout = sys.stdout, sys.stderr
    for line in sys.stdin:
        action, *arguments = json.loads(line)
        print(json.dumps((_load if action == "load" else _save)(*arguments)), file=replies, flush=True)
