"""The steps in a bucket follow a directory of checkpoints. `long/test_trainer.py` has the real `Trainer`."""

import itertools
import json
import os
from pathlib import Path

import pytest
from harness import Killed, Mortal
from samples import contents

from infinicache import Client, _folder, fetch_directory
from infinicache._group import Group
from infinicache._steps import Steps
from infinicache._trainer_run import TrainerRun
from infinicache.checkpoint import LatestUnknownError

pytestmark = [pytest.mark.usefixtures("patient_saves"), pytest.mark.filterwarnings("ignore:.*checkpoint")]
ALONE = Group(None)


def new_run(path: str, output: Path, client: Client | None = None) -> TrainerRun:
    return TrainerRun(Steps(client or Client(), path, _folder.LAYOUT), output, 1)


def save(output: Path, step: int, text: str) -> None:
    """Writes a checkpoint in which step 1 is the best."""
    (folder := output / f"checkpoint-{step}").mkdir(parents=True, exist_ok=True)
    for name in "model.safetensors", "optimizer.pt":
        (folder / name).write_text(text)
    (folder / "trainer_state.json").write_text(json.dumps({"best_model_checkpoint": "checkpoint-1", "text": text}))


def text_of(folder: str | Path) -> str:
    """Returns the text of a checkpoint, which must be the same in all its files."""
    files = {name: data.decode() for name, data in contents(folder).items() if not name.startswith(".infinicache-")}
    text = json.loads(files.pop("trainer_state.json"))["text"]
    assert files == {"model.safetensors": text, "optimizer.pt": text}
    return text


def test_kill_at_each_request_keeps_the_newest_and_the_best(path: str, tmp_path: Path) -> None:
    saves = [(1, "best"), (2, "old"), (2, "repeated"), (3, "newest")]
    for allowed in itertools.count():
        bucket = f"{path}/{allowed}"
        first = tmp_path / f"{allowed}/first"
        (run := new_run(bucket, first, Mortal(allowed))).start(ALONE)
        uploaded = None
        try:
            for step, text in saves:
                save(first, step, text)
                assert run.follow(ALONE) == step
                uploaded = text
            break
        except Killed:
            pass
        restored = new_run(bucket, second := first.with_name("second")).start(ALONE)
        assert (restored and text_of(second / f"checkpoint-{restored}")) in (uploaded, text), allowed
        if restored:
            assert text_of(second / "checkpoint-1") == "best"
        # Other programs get a whole checkpoint too, or none.
        for saved in 1, 2, 3:
            try:
                with fetch_directory(f"{bucket}/{saved}") as folder:
                    assert (saved, text_of(folder)) in saves
            except FileNotFoundError:
                assert saved != restored
    assert allowed > 40
    assert {file.path.removeprefix(bucket)[:3] for file in Client().list(f"{bucket}/")} == {"/.l", "/1/", "/3/"}


def test_files_of_other_callbacks_join_the_checkpoint(client: Client, path: str, tmp_path: Path) -> None:
    (run := new_run(path, tmp_path)).start(ALONE)
    save(tmp_path, 1, "first")
    run.follow(ALONE)
    for text in "added", "changed":
        (tmp_path / "checkpoint-1/ema.pt").write_text(text)
        run.follow(ALONE, [1])
        assert new_run(path, tmp_path / text).start(ALONE) == 1
        assert (tmp_path / text / "checkpoint-1/ema.pt").read_text() == text
    # The job dies before it has sent this one.
    (tmp_path / "checkpoint-1/late.pt").write_text("late")
    (run := new_run(path, tmp_path)).start(ALONE)
    run.follow(ALONE)
    assert (tmp_path / "checkpoint-1/late.pt").read_bytes() == client.get(f"{path}/1/late.pt") == b"late"


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("name", ["pytorch_model.bin", "adapter_model.safetensors"])
def test_weights_of_other_callbacks_replace_none(
    client: Client, path: str, tmp_path: Path, name: str, is_killed: bool
) -> None:
    (run := new_run(path, tmp_path)).start(ALONE)
    save(tmp_path, 1, "first")
    run.follow(ALONE)
    (tmp_path / "checkpoint-1" / name).write_text("export")
    if is_killed:
        (run := new_run(path, tmp_path)).start(ALONE)
    run.follow(ALONE)
    assert client.get_many([f"{path}/1/model.safetensors", f"{path}/1/{name}"]) == [b"first", b"export"]


def test_second_kill_keeps_the_spare(path: str, tmp_path: Path) -> None:
    save(tmp_path, 1, "first")
    _folder.upload(Client(), tmp_path / "checkpoint-1", path, ALONE)
    # The first kill leaves only the spare complete.
    for text, allowed in ("second", 10), ("third", 4):
        save(tmp_path, 1, text)
        with pytest.raises(Killed):
            _folder.upload(Mortal(allowed), tmp_path / "checkpoint-1", path, ALONE)
        assert text_of(fetch_directory(path)) == "second"
    _folder.upload(Client(), tmp_path / "checkpoint-1", path, ALONE)
    assert text_of(fetch_directory(path)) == "third" and not list(Client().list(f"{path}/.spare"))


@pytest.mark.parametrize("state", ["complete", "interrupted", "half overwritten", "of another run"])
def test_local_checkpoint_counts_if_it_is_newer_and_whole(path: str, tmp_path: Path, state: str) -> None:
    save(tmp_path, 1, "old")
    new_run(path, tmp_path).start(ALONE)
    save(tmp_path, 2, "new")
    if state == "interrupted":
        (tmp_path / "checkpoint-2/checkpoint-is-incomplete.txt").touch()
    elif state == "half overwritten":
        os.utime(tmp_path / "checkpoint-2/trainer_state.json", (1, 1))
    elif state == "of another run":
        assert new_run(f"{path}-other", tmp_path).start(ALONE) == 2
    expected = 2 if state == "complete" else 1
    assert new_run(path, tmp_path).start(ALONE) == new_run(path, tmp_path / "elsewhere").start(ALONE) == expected


@pytest.mark.parametrize("name", ["../outside", "/outside", "absent"])
def test_bad_manifest_changes_nothing_on_the_disk(client: Client, path: str, tmp_path: Path, name: str) -> None:
    (tmp_path / "checkpoint/old").mkdir(parents=True)
    manifest = json.dumps({"id": "0" * 32, "files": [name, "present"]}).encode()
    client.put_many({f"{path}/{_folder.MANIFEST}": manifest, f"{path}/present": b""})
    with pytest.raises(FileNotFoundError):
        _folder.download(client, path, [name, "present"], tmp_path / "checkpoint")
    assert [file.name for file in tmp_path.rglob("*")] == ["checkpoint", "old"]


def test_manifest_that_a_fetch_ignores_is_no_checkpoint(client: Client, path: str) -> None:
    client.put_many({f"{path}/1/{_folder.MANIFEST}": b'{"files": ["present"]}', f"{path}/1/present": b""})
    with pytest.raises(LatestUnknownError, match="cannot parse the metadata of step 1"):
        Steps(client, path, _folder.LAYOUT).latest()


def test_run_without_its_manifests_does_not_start_over(client: Client, path: str, tmp_path: Path) -> None:
    save(tmp_path, 2, "copied")
    client.put_many({f"{path}/2/{name}": data for name, data in contents(tmp_path / "checkpoint-2").items()})
    with pytest.raises(LatestUnknownError, match="step 2 has no .manifest.json"):
        new_run(path, tmp_path / "new").start(ALONE)
    _folder.upload(client, tmp_path / "checkpoint-2", f"{path}/1", ALONE)
    with pytest.warns(UserWarning, match="using step 1, because step 2"):
        assert Steps(client, path, _folder.LAYOUT).latest() == 1


def test_uploaded_output_directory_does_not_start_over(client: Client, path: str, tmp_path: Path) -> None:
    client.put(f"{path}/checkpoint-2/trainer_state.json", b"{}")
    with pytest.raises(LatestUnknownError, match="'checkpoint-2' is a plain copy"):
        new_run(path, tmp_path).start(ALONE)


def test_only_the_original_of_a_manifest_requires_its_files(client: Client, path: str, tmp_path: Path) -> None:
    save(tmp_path, 1, "first")
    _folder.upload(client, tmp_path / "checkpoint-1", f"{path}/original", ALONE)
    client.delete(f"{path}/original/optimizer.pt")
    for file in client.list(f"{path}/original/"):
        client.copy(file.path, file.path.replace("original", "copy"))
    with pytest.raises(FileNotFoundError, match="optimizer.pt"):
        fetch_directory(f"{path}/original")
    assert "model.safetensors" in contents(fetch_directory(f"{path}/copy"))
    with pytest.raises(FileNotFoundError, match="optimizer.pt"):
        _folder.download(client, f"{path}/copy", ["model.safetensors", "optimizer.pt"], tmp_path / "resumed")
