"""The files of a tiny model, under the names that frameworks and popular repositories give them."""

import importlib
import io
import json
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import api
import safetensors.torch
import torch
from directories import Files, write
from loaders import TENSORS

VARIANTS = [None, "fp16"]
STEMS = {
    ("transformers", "safetensors"): "model",
    ("transformers", "bin"): "pytorch_model",
    ("diffusers", "safetensors"): "diffusion_pytorch_model",
    ("diffusers", "bin"): "diffusion_pytorch_model",
}
SHARD_NAMES = {
    "save_pretrained": "{stem}{variant}-{number:05}-of-{count:05}.{extension}",
    "variant last": "{stem}-{number:05}-of-{count:05}{variant}.{extension}",
    "extension twice": "{stem}{variant}.{extension}-{number:05}-of-{count:05}.{extension}",
    "longer count": "{stem}{variant}-{number:05}-of-{count:06}.{extension}",
    "no padding": "{stem}{variant}-{number}-of-{count}.{extension}",
    "from zero": "{stem}{variant}-{position:05}-of-{last:05}.{extension}",
    "by layer": "layers-{position}{variant}.{extension}",
}


def serialize(name: str, values: dict[str, float]) -> bytes:
    """Returns the contents of the file `name`, with a tensor for each of the `values`."""
    tensors = {key: torch.tensor([float(value)]) for key, value in values.items()}
    if name.endswith(".safetensors"):
        return safetensors.torch.save(tensors, {"format": "pt"})
    torch.save(tensors, file := io.BytesIO())
    return file.getvalue()


def deserialize(name: str, data: bytes) -> dict[str, float]:
    tensors = safetensors.torch.load(data) if name.endswith(".safetensors") else torch.load(io.BytesIO(data))
    return {key: tensor.item() for key, tensor in tensors.items()}


def shards_of(files: Files, index: str) -> set[str]:
    """Returns the files that `index` names, if it is an index among `files`."""
    is_index = index in files and index.endswith(".json")
    return set(json.loads(files[index])["weight_map"].values()) if is_index else set()


def save_pretrained(path: str, files: Files, tokenizer: Files | None = None, **options: Any) -> None:
    """Calls the package's function for a model and a tokenizer that write these files. It needs no transformers."""

    class Writer(torch.nn.Module):
        def __init__(self, files: Files) -> None:
            super().__init__()
            self.files = files

        def save_pretrained(self, folder: str, **_: Any) -> None:
            write(Path(folder), self.files)

    api.modules()
    package = importlib.import_module("infinicache.transformers")
    package.save_pretrained(path, Writer(files), Writer(tokenizer) if tokenizer else None, **options)


@dataclass(frozen=True)
class Family:
    """One variant of a model in one format."""

    framework: str = "transformers"
    extension: str = "safetensors"
    variant: str | None = None

    @staticmethod
    def all_of(framework: str) -> Iterator["Family"]:
        for extension in "safetensors", "bin":
            yield from (Family(framework, extension, variant) for variant in VARIANTS)

    @property
    def stem(self) -> str:
        return STEMS[self.framework, self.extension]

    @property
    def infix(self) -> str:
        return f".{self.variant}" if self.variant else ""

    @property
    def single(self) -> str:
        return f"{self.stem}{self.infix}.{self.extension}"

    @property
    def indexes(self) -> list[str]:
        """The names under which the framework finds an index. The last is that of its earliest releases."""
        names = [f"{self.stem}.{self.extension}.index{self.infix}.json"]
        if self.variant and self.framework == "diffusers":
            names.append(f"{self.stem}.{self.extension}{self.infix}.index.json")
        return names

    def has(self, name: str) -> bool:
        """Returns whether `name` is one that this module or `save` gives to a file of this family."""
        if name.endswith(".json"):
            return name in self.indexes
        is_own = name.startswith((self.stem, "layers-")) and name.endswith(f".{self.extension}")
        return is_own and (".fp16" in name) == bool(self.variant)

    def files(self, version: int, count: int = 0, naming: str = "save_pretrained") -> Files:
        """Returns weights whose tensors all have the value `version`, in `count` shards, or in one file without."""
        if not count:
            return {self.single: serialize(self.single, dict.fromkeys(TENSORS, version))}
        fields = {"stem": self.stem, "variant": self.infix, "extension": self.extension}
        shards = [
            SHARD_NAMES[naming].format(position=at, number=at + 1, count=count, last=count - 1, **fields)
            for at in range(count)
        ]
        weight_map = {tensor: shards[at % count] for at, tensor in enumerate(TENSORS)}
        index = self.indexes[-1 if naming == "variant last" else 0]
        files = {index: json.dumps({"metadata": {"version": version}, "weight_map": weight_map}).encode()}
        for shard in shards:
            files[shard] = serialize(shard, {tensor: version for tensor in TENSORS if weight_map[tensor] == shard})
        return files

    def random_files(self, version: int, generator: random.Random, naming: str) -> Files:
        # diffusers looks for no index of this format by default.
        is_whole = (self.framework, self.extension) == ("diffusers", "bin")
        return self.files(version, 0 if is_whole else generator.choice([0, 0, 1, 2, 2, 2, 3]), naming)
