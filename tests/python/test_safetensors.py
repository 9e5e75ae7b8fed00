"""The safetensors loader, compared with the reference implementation."""

import errno
import json
import random
import re
from typing import Any

import boto3
import pytest
import safetensors.torch as reference
import torch
from harness import TOOLS, Minio, recipe
from safetensors import SafetensorError
from samples import assert_same, assorted, mutations

from infinicache import Client, ObjectInfo, _safetensors_header, _tensors, fetch_directory
from infinicache.safetensors import iterate, load, load_into

MODEL = TOOLS / "model/model.safetensors"


def test_guide_loads_a_real_model_from_an_origin(origin: Minio) -> None:
    boto3.client("s3", endpoint_url=origin.url).upload_file(MODEL, "origin", "models/resnet18/model.safetensors")
    expected = reference.load_file(MODEL)
    variables: dict[str, Any] = {}
    exec(recipe("python", "Models"), variables)
    assert len(expected) > 100
    assert_same(variables["weights"], expected)
    assert torch.equal(variables["head"].weight, expected["fc.weight"].bfloat16())
    existing = {name: torch.zeros_like(it) for name, it in expected.items()}
    load_into("infinicache://models/resnet18/model.safetensors", existing)
    assert_same(existing, expected)


def test_sharded_model(client: Client, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_tensors, "ARENA_BYTES", 5 << 20)
    expected = reference.load_file(MODEL)
    shards = {name: f"{number % 3}.safetensors" for number, name in enumerate(expected)}
    for shard in set(shards.values()):
        client.put(f"{path}/{shard}", reference.save({it: expected[it] for it in shards if shards[it] == shard}))
    index = f"{path}/model.safetensors.index.json"
    client.put(index, json.dumps({"weight_map": shards}, indent=1).replace("\n", "\r\n").encode("utf-8-sig"))
    assert_same(load(f"{path}/"), expected)
    for shard_name, error in ("0.safetensors", ValueError), ("../x", ValueError), (7, ValueError), ("x", OSError):
        client.put(index, json.dumps({"weight_map": {**shards, "extra": shard_name}}).encode())
        with pytest.raises(error):
            load(index)


def test_each_load_logs_one_line(client: Client, path: str, caplog: pytest.LogCaptureFixture) -> None:
    tensors = {"weight": torch.zeros(3 << 20)}
    name = f"{path}/model.safetensors"
    client.put(name, reference.save(tensors))
    caplog.set_level("INFO", "infinicache")
    load(name, client=client)
    load_into(name, tensors, client=client)
    list(iterate(name, client=client))
    fetch_directory(path, client=client).close()
    with pytest.raises(FileNotFoundError):
        load(f"{path}/absent.safetensors", client=client)
    assert len(caplog.messages) == 4
    for line in caplog.messages:
        assert re.match(rf"Loaded '{path}.*': 12\.\d MiB in .*; 100% from memory; waited mostly for ", line)


def test_dtypes_and_long_header(client: Client, path: str) -> None:
    client.put(path, reference.save(assorted(), {"note": "x" * 200_000}))
    assert_same(load(path), assorted())


@pytest.mark.parametrize("seed", range(3))
def test_random_slices(client: Client, path: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_tensors, "REQUEST_BYTES", 1000)
    monkeypatch.setattr(_tensors, "STAGING_BYTES", 500)
    generator = random.Random(seed)
    tensors = {str(it): torch.rand([generator.randint(1, 11) for _ in range(it % 4)]) for it in range(60)}
    choices: Any = [None, None, 1, -3], [None, None, 0, 5, -1, 99], [1, 1, 1, 2]
    slices = {
        name: tuple(slice(*map(generator.choice, choices)) for _ in range(generator.randint(0, it.dim())))
        for name, it in tensors.items()
    }
    client.put(path, reference.save(tensors))
    expected = {name: it[slices[name]] for name, it in tensors.items()}
    assert_same(load(path, select=lambda name, _: slices[name]), expected)
    strided = {name: torch.zeros(*it.shape, 2, dtype=torch.float64)[..., 1] for name, it in expected.items()}
    load_into(path, strided, select=lambda name, _: slices[name])
    assert_same(strided, {name: it.double() for name, it in expected.items()})


def test_only_selected_rows_are_requested(path: str) -> None:
    requested: list[tuple[int, int]] = []

    class Recording(Client):
        def _read_ranges_into(self, path: str, ranges: Any, etag: Any = None) -> Any:
            requested.extend((it.data_ptr(), it.nbytes) for _, it in ranges)
            return super()._read_ranges_into(path, ranges, etag)

    client = Recording()
    client.put(path, reference.save(assorted()))
    found = load(path, select=lambda name, _: slice(100, 200) if name == "large" else None, client=client)
    assert requested == [(found["large"].data_ptr(), 100 * 1001 * 4)]


def test_tied_weights(client: Client, path: str) -> None:
    client.put(path, reference.save({"a": torch.ones(4), "b": torch.ones(4)}))
    tied = torch.zeros(4)
    load_into(path, {"a": tied, "b": tied.detach(), "not stored": tied.detach()})
    assert tied.tolist() == [1] * 4


def test_views_of_a_stored_tensor(client: Client, path: str) -> None:
    client.put(path, reference.save({"whole": torch.ones(4, 4)}))
    memory = torch.zeros(8, 4)
    whole = memory[2:6]
    load_into(path, {"rows": whole[:2], "whole": whole, "columns": whole.T[1:]})
    assert memory.sum() == whole.sum() == 16
    for whole, outside in (memory[2:6], memory[5:7]), (memory[::2], memory[1]):
        with pytest.raises(KeyError):
            load_into(path, {"whole": whole, "outside": outside})


def test_bad_target_changes_nothing(client: Client, path: str) -> None:
    client.put(path, reference.save({"a": torch.ones(4), "b": torch.ones(4)}))
    good = torch.zeros(4)
    for name, bad, error in (
        ("b", torch.zeros(2, 2), ValueError),
        ("b", torch.zeros(4, device="meta"), ValueError),
        ("c", torch.zeros(4), KeyError),
    ):
        with pytest.raises(error):
            load_into(path, {"a": good, name: bad})
    assert not good.any()


def test_file_replaced_after_its_header_was_read(client: Client, path: str) -> None:
    def replace(*_: object) -> slice:
        client.put(path, reference.save({"b": torch.zeros(4)}))
        return slice(None)

    client.put(path, reference.save({"a": torch.ones(4)}))
    with pytest.raises(OSError) as caught:
        load(path, select=replace)
    assert caught.value.errno == errno.ESTALE


def test_headers_that_lie(client: Client, path: str) -> None:
    def file(header: Any) -> bytes:
        text = (header if isinstance(header, str) else json.dumps(header)).encode()
        return len(text).to_bytes(8, "little") + text + bytes(8)

    entry = {"dtype": "F32", "shape": [2], "data_offsets": [0, 8]}
    valid = file({"a": entry})
    changes: list[dict[str, Any]] = [
        {"dtype": "F33"},
        *({"shape": it} for it in ([3], [-1, -2], [2.0], [True, 2], None, [2] + [1] * 99)),
        *({"data_offsets": it} for it in ([8, 0], [-8, 0], [4, 12], [0], "08")),
        {"shape": [1 << 40], "data_offsets": [0, 4 << 40]},
    ]
    for data in (
        *(b"", b"1234", b"\xff" * 20, valid[:-1], valid + b"x", file([]), file("[" * 100_000)),
        *(file({"a": entry | it}) for it in changes),
        file({"a": entry, "b": entry}),
        file({"a": entry, "b": entry}).replace(b'"b"', b'"a"'),
        file({"a": entry, "b": entry | {"shape": [0, 1 << 70], "data_offsets": [8, 8]}}),
    ):
        client.put(path, data)
        with pytest.raises(ValueError, match=path):
            load(path)
    client.put(path, valid)
    assert load(path)["a"].tolist() == [0, 0]


def test_parser_agrees_with_the_reference_on_damaged_files() -> None:
    accepted = 0
    for data in mutations(reference.save({"a": torch.ones(2, 3), "b": torch.arange(2)}), 5000):
        file = ObjectInfo("file", len(data), "", 0, None, {}, None)
        try:
            expected = reference.load(data)
        except SafetensorError:
            with pytest.raises(ValueError):
                _safetensors_header.parse(file, data, _safetensors_header.Budget())
            continue
        accepted += 1
        found = {
            name: torch.frombuffer(bytearray(data[it.offset :][: it.span]), dtype=it.dtype).view(it.shape)
            for name, it in _safetensors_header.parse(file, data, _safetensors_header.Budget()).items()
            if isinstance(it, _tensors.Stored)
        }
        assert_same(found, expected)
    assert 100 < accepted < 4900
