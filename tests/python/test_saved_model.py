"""The files beside a saved model, its rotation, and the command that checks it."""

from pathlib import Path
from typing import Any

import pytest
import torch
from samples import assorted

from infinicache import Client, _config_files, _folder, check
from infinicache._group import Group
from infinicache._model import Model
from infinicache.safetensors import save

pytestmark = pytest.mark.usefixtures("patient_saves")
WEIGHTS = {"a": torch.ones(2)}


class KilledBeforeIndex(Client):
    def put(self, path: str, *arguments: Any, **options: Any) -> str:
        raise OSError("killed")


def config_files(path: str) -> dict[str, bytes]:
    return _config_files.read(Model.open(path, None, None, Group(None)))


def test_configuration_belongs_to_the_weights_unless_the_user_edits_it(client: Client, path: str) -> None:
    files = {"config.json": b"1", "tokenizer.json": b"", "1_Pooling/config.json": b""}
    save(path, WEIGHTS, files=files)
    client.put_many({f"{path}/optimizer.pt": b"", f"{path}/10/config.json": b""})
    assert config_files(path).keys() == {*files, "model.safetensors.index.json"}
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


def test_keep(client: Client, path: str) -> None:
    client.put(f"{path}/0/model-00001-of-00002.safetensors", b"in progress")
    for step in 1, 2, 10:
        save(f"{path}/{step}", WEIGHTS, keep=2)
    assert {file.path.split("/")[2] for file in client.list(path)} == {"0", "2", "10"}
    with pytest.raises(ValueError, match="must be a step"):
        save(f"{path}/final", WEIGHTS, keep=2)


@pytest.mark.parametrize("name", ["../outside", "/outside", "absent"])
def test_bad_manifest_changes_nothing_on_the_disk(client: Client, path: str, tmp_path: Path, name: str) -> None:
    (tmp_path / "checkpoint/old").mkdir(parents=True)
    client.put(f"{path}/{_folder.MANIFEST}", b'{"files": ["%s"]}' % name.encode())
    with pytest.raises(FileNotFoundError if name == "absent" else ValueError):
        _folder.download(client, path, tmp_path / "checkpoint")
    assert [file.name for file in tmp_path.rglob("*")] == ["checkpoint", "old"]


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
