"""The files beside a saved model, its rotation, and the command that checks it."""

import contextlib
import json
from typing import Any

import pytest
import safetensors.torch as reference
import torch
from harness import Killed, Mortal
from layouts import Family, save_pretrained
from samples import assert_same, assorted, contents

from infinicache import Client, check, fetch_directory
from infinicache._model import Model
from infinicache.safetensors import load, save

pytestmark = pytest.mark.usefixtures("patient_saves")
WEIGHTS = {"a": torch.ones(2)}


class KilledBeforeIndex(Client):
    def put(self, path: str, *arguments: Any, **options: Any) -> str:
        raise OSError("killed")


def config_files(path: str) -> dict[str, bytes]:
    with fetch_directory(path, exclude="*.safetensors") as folder:
        return contents(folder)


def test_configuration_belongs_to_the_weights_unless_the_user_edits_it(client: Client, path: str) -> None:
    files = {"config.json": b"1", "tokenizer.json": b"", "1_Pooling/config.json": b""}
    save(path, WEIGHTS, files=files)
    client.put(f"{path}/notes.txt", b"")
    assert config_files(path).keys() == {*files, "notes.txt", "model.safetensors.index.json"}
    with pytest.raises(OSError, match="killed"):
        save(path, WEIGHTS, files={"config.json": b"2"}, client=KilledBeforeIndex())
    with pytest.raises(OSError, match="another save"):
        config_files(path)
    client.put(f"{path}/config.json", b"3")
    assert config_files(path)["config.json"] == b"3"
    client.delete(f"{path}/tokenizer.json")
    with pytest.raises(FileNotFoundError, match="tokenizer"):
        config_files(path)


def test_files_of_an_earlier_save_do_not_join_a_later_one(client: Client, path: str) -> None:
    save(path, WEIGHTS, files={"config.json": b"1", "vocab.txt": b"", "edited.json": b""})
    client.put(f"{path}/edited.json", b"")
    with pytest.raises(OSError, match="killed"):
        save(path, WEIGHTS, files={"merges.txt": b""}, client=KilledBeforeIndex())
    save(path, WEIGHTS, files={"config.json": b"2"})
    assert config_files(path).keys() == {"config.json", "edited.json", "model.safetensors.index.json"}
    assert client.stat_many([f"{path}/vocab.txt"]) == [None]
    save(path, WEIGHTS)
    assert config_files(path)["config.json"] == b"2"


def test_directory_has_the_shards_of_one_save(client: Client, path: str) -> None:
    def names(source: str) -> set[str]:
        with fetch_directory(source) as folder:
            return set(contents(folder))

    client.put(f"{path}/notes.txt", b"")
    for step in 1, 2:
        with pytest.raises(OSError, match="killed"):
            save(f"{path}/{step}", WEIGHTS, files={"config.json": b""} if step == 2 else {}, client=KilledBeforeIndex())
    with pytest.raises(FileNotFoundError, match="interrupted"):
        names(f"{path}/1")
    save(f"{path}/1", WEIGHTS)
    [shard] = json.loads(client.get(f"{path}/1/model.safetensors.index.json"))["weight_map"].values()
    assert names(path) == {"notes.txt", f"1/{shard}", "1/model.safetensors.index.json"}
    client.delete_many(file.path for file in client.list(f"{path}/1/model-"))
    with pytest.raises(FileNotFoundError, match=f"{shard}.*evicted"):
        names(f"{path}/1")


def test_copied_and_uploaded_files_are_ordinary(client: Client, path: str) -> None:
    for number in 1, 2:
        save(f"{path}/{number}", WEIGHTS, files={"config.json": b"%d" % number, f"{number}.txt": b""})
    for name in "config.json", "1.txt":
        client.copy(f"{path}/1/{name}", f"{path}/2/{name}")
    assert config_files(f"{path}/2").items() >= {"config.json": b"1", "1.txt": b"", "2.txt": b""}.items()
    # Upload times do not decide between these and the index, not even without its shards.
    client.put(f"{path}/1/model.safetensors", b"tuned")
    client.copy(f"{path}/1/model.safetensors.index.json", f"{path}/index")
    client.copy(f"{path}/index", f"{path}/1/model.safetensors.index.json")
    client.delete_many(file.path for file in client.list(f"{path}/1/model-"))
    assert contents(fetch_directory(f"{path}/1"))["model.safetensors"] == b"tuned"


def test_save_over_plain_weights_is_whole_or_fails(client: Client, path: str) -> None:
    for allowed in range(9):
        client.put_many({f"{path}/{allowed}/{name}": b"old" for name in ("config.json", "model.safetensors")})
        with contextlib.suppress(Killed):
            save(f"{path}/{allowed}", WEIGHTS, files={"config.json": b"new"}, client=Mortal(allowed))
        # These kills come while the guard is there.
        if allowed in (2, 3, 4):
            with pytest.raises(FileNotFoundError, match="interrupted"):
                fetch_directory(f"{path}/{allowed}")
            continue
        files = contents(fetch_directory(f"{path}/{allowed}"))
        assert (files["config.json"], "model.safetensors" in files) == (
            (b"old", True) if allowed < 2 else (b"new", False)
        )


def test_load_and_fetch_agree_on_a_single_file_that_is_yet_to_be_deleted(client: Client, path: str) -> None:
    client.put(f"{path}/model.safetensors", reference.save({"a": torch.zeros(2)}))
    # The shard and the first index are stored.
    with pytest.raises(Killed):
        save(path, WEIGHTS, client=Mortal(2))
    assert client.stat(f"{path}/model.safetensors")
    assert "model.safetensors" not in contents(fetch_directory(path))
    assert_same(load(path), WEIGHTS)


def test_file_names_may_start_with_a_dot_and_a_slash(client: Client, path: str) -> None:
    save(path, WEIGHTS, files={"./config.json": b"1"})
    assert config_files(path)["config.json"] == b"1"
    for name in "./model.safetensors", "../config.json", "/config.json":
        with pytest.raises(ValueError, match="cannot include|not a file in"):
            save(f"{path}/refused", WEIGHTS, files={name: b""})
    assert not list(client.list(f"{path}/refused/"))


def test_save_deletes_nothing_outside_of_its_directory(client: Client, path: str) -> None:
    index = {"weight_map": {"a": "own.safetensors", "b": "../other.safetensors"}}
    files = {f"{path}/{name}.safetensors": b"" for name in ("model/../other", "other")}
    client.put_many(files | {f"{path}/model/model.safetensors.index.json": json.dumps(index).encode()})
    save(f"{path}/model", WEIGHTS)
    assert all(client.stat_many(files))


def test_only_the_packages_own_mark_counts(client: Client, path: str) -> None:
    save(path, WEIGHTS, files={"config.json": b"", "released.txt": b"", "personal.txt": b""})
    client.put(f"{path}/released.txt", b"", metadata={"saved-by": "infinicache"})
    client.put(f"{path}/personal.txt", b"", metadata={"saved-by": "alice"})
    save(path, WEIGHTS, files={"config.json": b""})
    assert client.stat_many([f"{path}/released.txt"]) == [None]
    # The shard of an interrupted save makes a fetch look at the marks.
    with pytest.raises(Killed):
        save(path, WEIGHTS, client=Mortal(1))
    assert "personal.txt" in config_files(path)


def test_step_that_cannot_be_fetched_does_not_count_as_kept(client: Client, path: str) -> None:
    for step in 1, 2:
        save(f"{path}/{step}", WEIGHTS, files={"config.json": b""}, keep=2)
    client.delete(f"{path}/2/config.json")
    save(f"{path}/3", WEIGHTS, keep=2)
    assert "config.json" in config_files(f"{path}/1")


def test_keep(client: Client, path: str) -> None:
    client.put(f"{path}/0/model-00001-of-00002.safetensors", b"in progress")
    for step in 1, 2, 10:
        save(f"{path}/{step}", WEIGHTS, keep=2)
    assert {file.path.split("/")[2] for file in client.list(path)} == {".published", "0", "2", "10"}
    with pytest.raises(ValueError, match="must be a step"):
        save(f"{path}/final", WEIGHTS, keep=2)


def test_check_finds_a_wrong_tensor(path: str, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    save(path, assorted())
    monkeypatch.setattr("sys.argv", ["check", path, "--device", "cpu"])
    with pytest.raises(SystemExit, match="^0$"):
        check._main()
    assert "all correct" in capsys.readouterr().out
    monkeypatch.setattr(Model, "iterate", lambda *_: [("scalar", torch.tensor(8))])
    with pytest.raises(SystemExit, match="^1$"):
        check._main()
    assert "1 differ, such as 'scalar'" in capsys.readouterr().out


def test_save_spares_the_shards_of_another_index(client: Client, path: str) -> None:
    old = Family().files(1, 2)
    old["model.safetensors.index.fp16.json"] = old["model.safetensors.index.json"]
    client.put_many({f"{path}/{name}": data for name, data in old.items()})
    save(path, WEIGHTS)
    assert load(path, variant="fp16")["a"].item() == 1


@pytest.mark.parametrize("named", ["tuned.safetensors", "model.safetensors"])
def test_save_fails_if_the_configuration_names_other_weights(client: Client, path: str, named: str) -> None:
    config = json.dumps({"transformers_weights": named}).encode()
    client.put_many({f"{path}/1/config.json": config, f"{path}/1/{named}": reference.save({"a": torch.zeros(2)})})
    with pytest.raises(FileExistsError, match=f"{named}: remove transformers_weights"):
        save(f"{path}/1", WEIGHTS, keep=1)
    assert client.stat_many([f"{path}/.published"]) == [None]
    client.put(f"{path}/1/config.json", b"{}")
    assert_same(load(f"{path}/1"), WEIGHTS)


@pytest.mark.parametrize("stem", ["adapter_model", "consolidated", "diffusion_pytorch_model"])
def test_save_warns_of_another_model_that_stays(client: Client, path: str, stem: str) -> None:
    client.put_many({f"{path}/{name}": b"{}" for name in (f"{stem}.safetensors", "adapter_config.json")})
    with pytest.warns(UserWarning, match=f"{stem}.safetensors"):
        save(path, WEIGHTS)
    assert client.stat(f"{path}/{stem}.safetensors")


@pytest.mark.parametrize("extension", ["safetensors", "bin"])
def test_adapter_over_a_model_warns(client: Client, path: str, extension: str) -> None:
    client.put(f"{path}/{Family(extension=extension).single}", b"")
    with pytest.warns(UserWarning, match=f"model.{extension}' instead of the saved weights, or use both"):
        save_pretrained(path, {"adapter_model.safetensors": b"", "adapter_config.json": b"{}"})


def test_save_pretrained_keeps_what_a_local_directory_keeps(path: str) -> None:
    save_pretrained(path, Family().files(1), {"tokenizer.json": b"1", "processor_config.json": b"1"})
    save_pretrained(path, Family().files(2), {"tokenizer.json": b"2"})
    assert config_files(path).items() >= {"tokenizer.json": b"2", "processor_config.json": b"1"}.items()


def test_save_without_files_repairs_a_killed_one(path: str) -> None:
    save(path, WEIGHTS, files={"tokenizer.json": b"1"})
    with pytest.raises(OSError, match="killed"):
        save(path, WEIGHTS, files={"tokenizer.json": b"2"}, client=KilledBeforeIndex())
    save(path, WEIGHTS)
    assert config_files(path)["tokenizer.json"] == b"2"


def test_other_tool_copies_only_shards_over_a_save(client: Client, path: str) -> None:
    save(path, WEIGHTS, files=(files := {"config.json": b"1", "tokenizer.json": b"1"}))
    client.put_many({f"{path}/{name}": data for name, data in Family().files(2, 2).items()})
    assert contents(fetch_directory(path)) == files | Family().files(2, 2)


def test_save_of_a_release_still_notices_an_eviction(client: Client, path: str) -> None:
    """Up to release 0.5, an index has no mark, and only the hashes in its metadata."""
    save(path, WEIGHTS, files={"config.json": b"", "tokenizer.json": b""})
    index = json.loads(client.get(name := f"{path}/model.safetensors.index.json"))
    index["metadata"] = {"infinicache_files": index["metadata"]["infinicache_files"]}
    client.put(name, json.dumps(index).encode())
    assert "tokenizer.json" in config_files(path)
    client.delete(f"{path}/tokenizer.json")
    with pytest.raises(FileNotFoundError, match="tokenizer"):
        config_files(path)


def test_only_recorded_files_have_the_mark_that_releases_know(client: Client, path: str) -> None:
    """Up to release 0.4, a reader may hide any other file that has it."""
    save(f"{path}/model", WEIGHTS, files={"config.json": b""})
    save_pretrained(f"{path}/adapter", {"adapter_model.safetensors": b""})
    marked = [file.path for file in client.list(f"{path}/") if "saved-by" in client.stat(file.path).metadata]
    assert marked == [f"{path}/model/config.json"]
