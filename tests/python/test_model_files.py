"""Which files of a directory are loaded, and the memory that their headers take."""

import json
import random
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import safetensors.torch as reference
import torch
from harness import MIB
from safetensors import SafetensorError, safe_open
from samples import assert_same, mutations

from infinicache import Client, _safetensors_header
from infinicache._json import Value
from infinicache.safetensors import load, load_into

RIGHT = reference.save({"a": torch.ones(2)})
WRONG = reference.save({"a": torch.zeros(2)})
SINGLE, INDEX = "model.safetensors", "model.safetensors.index.json"
SHARD = "model-00001-of-00002.safetensors"
DIFFUSION = "diffusion_pytorch_"


def index(**weight_map: str) -> bytes:
    return json.dumps({"metadata": {"total_size": 8}, "weight_map": weight_map}).encode()


def file_with(header: str, data: bytes = b"") -> bytes:
    return len(header.encode()).to_bytes(8, "little") + header.encode() + data


@pytest.mark.parametrize(
    ("files", "variant"),
    [
        ({SINGLE: RIGHT, INDEX: index(a=SHARD)}, None),
        ({SINGLE: RIGHT, INDEX: index(a=SINGLE)}, None),
        ({SINGLE: RIGHT, SHARD: WRONG, "model.fp16.safetensors": WRONG, "config.json": b""}, None),
        ({INDEX: index(a=SHARD), SHARD: RIGHT, "consolidated.safetensors": WRONG}, None),
        ({SINGLE: WRONG, "model.fp16.safetensors": RIGHT}, "fp16"),
        ({SINGLE: WRONG, "model.safetensors.index.fp16.json": index(a=SHARD), SHARD: RIGHT}, "fp16"),
        ({SINGLE: WRONG, "x.safetensors": RIGHT, "config.json": b'{"transformers_weights": "x.safetensors"}'}, None),
        ({DIFFUSION + SINGLE: RIGHT, f"{DIFFUSION}model.fp16.safetensors": WRONG}, None),
        (
            {DIFFUSION + SINGLE: WRONG, f"{DIFFUSION}model.safetensors.fp16.index.json": index(a="x"), "x": RIGHT},
            "fp16",
        ),
        ({"adapter_model.safetensors": RIGHT, "adapter_config.json": b"{}", "head.safetensors": WRONG}, None),
        ({"consolidated.safetensors": RIGHT, "._consolidated.safetensors": b"", f"vae/{SINGLE}": WRONG}, None),
        ({"model.fp16.safetensors": RIGHT}, None),
        ({"model-00001-of-00001.safetensors": RIGHT}, None),
        ({"x.safetensors.index.json": index(a=SHARD), SHARD: RIGHT}, None),
    ],
)
def test_directory_with_one_model(client: Client, path: str, files: dict[str, bytes], variant: str | None) -> None:
    client.put_many({f"{path}/{name}": data for name, data in files.items()})
    assert_same(load(path, variant=variant) if variant else load(path), reference.load(RIGHT))


@pytest.mark.parametrize(
    "names",
    [
        (SINGLE, INDEX),
        (DIFFUSION + SINGLE, DIFFUSION + INDEX),
        (SINGLE, DIFFUSION + SINGLE),
        (SINGLE, "adapter_model.safetensors"),
        ("model.fp16.safetensors", "model.bf16.safetensors"),
        ("head.safetensors", "pytorch_model.bin"),
        ("head.safetensors", SHARD),
        ("lora.safetensors", "model_index.json"),
    ],
)
def test_ambiguity_is_named(client: Client, path: str, names: tuple[str, str]) -> None:
    client.put_many({f"{path}/{name}": index(a="shard") if name.endswith("json") else RIGHT for name in names})
    client.put_many({f"{path}/shard": WRONG, f"{path}/adapter_config.json": b"{}"})
    with pytest.raises(ValueError, match="ambiguous") as caught:
        load(path)
    assert all(repr(name) in str(caught.value) for name in names)
    assert_same(load(f"{path}/{names[0]}"), reference.load(RIGHT))


@pytest.mark.parametrize(
    ("files", "variant"),
    [
        ({SHARD: WRONG}, None),
        ({SINGLE: WRONG}, "fp16"),
        ({INDEX: index(a=SHARD, b="absent"), SHARD: WRONG}, None),
        ({DIFFUSION + INDEX: index(a=SHARD), DIFFUSION + SINGLE: WRONG}, None),
    ],
)
def test_missing_file_has_no_substitute(
    client: Client, path: str, files: dict[str, bytes], variant: str | None
) -> None:
    client.put_many({f"{path}/{name}": data for name, data in files.items()})
    with pytest.raises(FileNotFoundError):
        load(path, variant=variant)


def test_index_that_disagrees_with_its_shards(client: Client, path: str) -> None:
    first = {"a": torch.rand(2), "both": torch.rand(2), "unlisted": torch.rand(2)}
    second = {"b": torch.rand(2), "both": torch.rand(2)}
    client.put_many({f"{path}/1": reference.save(first), f"{path}/2": reference.save(second)})
    client.put(f"{path}/{INDEX}", index(a="1", b="2", both="2"))
    assert_same(load(path), first | second)
    for text in index(a="1", b="2", both="1"), index(a="1", b="2"), index(a="2", b="1", both="2"), index():
        client.put(f"{path}/{INDEX}", text)
        with pytest.raises(ValueError, match=INDEX):
            load(path)


def test_each_dtype_of_the_reference(client: Client, path: str, tmp_path: Path) -> None:
    def sample(code: str, shape: list[int], size: int) -> bytes:
        tensor = {"dtype": code, "shape": shape, "data_offsets": [0, size]}
        other = {"dtype": "U8", "shape": [1], "data_offsets": [size, size + 1]}
        data = bytes(random.Random(0).choices(range(2 if code == "BOOL" else 100), k=size)) + b"\7"
        return file_with(json.dumps({"a": tensor, "other": other}), data)

    # The reference lists its dtypes only in this error.
    with pytest.raises(SafetensorError) as caught:
        reference.load(sample("?", [], 0))
    codes = str(caught.value).split("`")[3::2]
    assert len(codes) >= 22
    for code, shape in [(code, [2, 4]) for code in codes] + [("F4", [8, 1])]:
        data = sample(code, shape, int(code.split("_")[0].lstrip("BCFIOLU") or 8))
        client.put(path, data)
        assert load(path, select=lambda name, _: ... if name == "other" else None)["other"] == 7
        (tmp_path / "file").write_bytes(data)
        with safe_open(tmp_path / "file", "pt") as file:
            try:
                expected = file.get_tensor("a")
            except (SafetensorError, AttributeError):
                with pytest.raises(ValueError, match=f"'a'.*{code}"):
                    load(path)
                continue
        assert_same({code: load(path)["a"]}, {code: expected})
        column = {"a": torch.empty(2, 1, dtype=expected.dtype)}
        load_into(path, column, select=lambda *_: (slice(None), slice(1, 2)))
        assert_same(column, {"a": expected[:, 1:2]})


def entries(value: str, count: int) -> str:
    return "{" + ",".join(f'"{number}":' + value.replace("#", str(number)) for number in range(count)) + "}"


LARGE: dict[str, Callable[[], str]] = {
    "tensors": lambda: entries('{"dtype":"U8","shape":[0],"data_offsets":[0,0]}', 50_000),
    "dimensions": lambda: entries(f'["U8",[0{",1" * 62},999],[0,0]]', 20_000),
    "lists": lambda: '{"a":[' + f"[{'1.5,' * 100}1]," * 8000 + "[]]}",
    "index": lambda: '{"weight_map":' + entries(f'"{"x" * 40}#"', 40_000) + "}",
    "metadata": lambda: '{"__metadata__":{"a":"\N{GRINNING FACE}' + "x\\n" * MIB + '"}}',
}


@pytest.mark.parametrize("kind", LARGE)
def test_memory_is_the_header_plus_the_limit(
    client: Client, path: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_safetensors_header, "MAX_DESCRIPTION_BYTES", MIB)
    path += ".json" if kind == "index" else ".safetensors"
    client.put(path, data := LARGE[kind]().encode() if kind == "index" else file_with(LARGE[kind]()))
    tracemalloc.start()
    try:
        if kind == "metadata":
            assert load(path) == {}
        else:
            with pytest.raises(ValueError, match="the limit of"):
                load(path)
        assert tracemalloc.get_traced_memory()[1] < len(data) + 1.5 * MIB
    finally:
        tracemalloc.stop()


def test_limit_covers_all_shards_together(client: Client, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_safetensors_header, "MAX_DESCRIPTION_BYTES", 80_000)
    for shard in "ab":
        client.put(f"{path}/{shard}", reference.save({f"{shard}{number}": torch.ones(1) for number in range(100)}))
        assert len(load(f"{path}/{shard}")) == 100
    client.put(f"{path}/{INDEX}", index(a0="a", b0="b"))
    with pytest.raises(ValueError, match="the limit of"):
        load(path)


def test_members_agree_with_the_standard_parser_on_damaged_json() -> None:
    def outcome(parse: Callable[[bytes], Any], text: bytes) -> Any:
        try:
            return parse(text)
        except ValueError:
            return None

    def walk(text: bytes) -> dict[str, Any]:
        return {name: value.decode() for name, value in Value("file", text, 0, len(text)).members()}

    usual = {"shard": "file", "tensor": {"dtype": "}", "shape": [1, 2]}}
    valid = json.dumps(usual | {'a"\\': [1, {"}": "]\n"}, []], "é": -1.5e30, "": {}, "no": None, "end": "\\"}).encode()
    texts = list(mutations(valid, 5000))
    expected = [outcome(json.loads, text) for text in texts]
    assert [outcome(walk, text) for text in texts] == expected
    assert 100 < expected.count(None) < 4900
