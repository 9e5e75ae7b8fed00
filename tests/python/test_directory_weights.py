"""Which weights `put` of a directory deletes, and which updates `get` refuses. Indexes decide both."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import directories
import ports
import pytest
import torch
from directories import Files, Site, write
from harness import Killed, Mortal
from layouts import SHARD_NAMES, Family
from samples import contents
from stepping import KILL

from infinicache import _folder, fetch_directory
from infinicache._group import Group
from infinicache.safetensors import save

INDEX = "model.safetensors.index.json"
MODEL = Family()
CONFIG = {"config.json": b"1"}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with directories.start() as site:
        yield site


@pytest.fixture
def source(path: str) -> str:
    return path.replace("scratch", "kept")


def index_of(*shards: str) -> bytes:
    return json.dumps({"weight_map": dict(enumerate(shards))}).encode()


def put(site: Site, source: str, folder: Path, files: Files, *flags: str) -> str:
    write(folder, files)
    return site.check("put", f"s3://{source}", folder, *flags)


def get(source: str, folder: Path, *flags: str) -> list[object]:
    return ["get", "--recursive", f"s3://{source}", folder, *flags]


@pytest.mark.parametrize("naming", SHARD_NAMES)
def test_put_replaces_only_its_own_form(site: Site, source: str, tmp_path: Path, naming: str) -> None:
    full, half = Family("diffusers"), Family("diffusers", variant="fp16")
    stray = {"diffusion_pytorch_model-00007-of-00009.safetensors": b"in no index"}
    for family, other in (full, half), (half, full):
        others = other.files(0, 2, naming) | stray
        site.store(source, others)
        for version, count in enumerate([0, 3, 2, 0]):
            files = family.files(version, count, naming)
            put(site, source, tmp_path / f"{family.variant}-{version}", files)
            assert site.files(source) == others | files


def test_put_replaces_plain_keys_too(site: Site, tmp_path: Path) -> None:
    password = f"--password-file={site.mirror.cache.folder}/password"
    for count in 3, 2:
        write(tmp_path / str(count), MODEL.files(count, count, "by layer"))
        site.check("put", "plain", tmp_path / str(count), password)
    site.check("get", "--recursive", "plain", tmp_path / "copy", password)
    assert contents(tmp_path / "copy") == contents(tmp_path / "2")


def test_put_deletes_another_format_only_if_that_would_hide_it(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, old := MODEL.files(1, 2))
    pickle = Family(extension="bin").files(2)
    assert f'may take instead of the uploaded weights: "{INDEX}"' in put(
        site, source, tmp_path / "2", pickle, "--include=*.bin"
    )
    assert site.files(source) == old | pickle
    put(site, source, tmp_path / "2", pickle)
    assert site.files(source) == pickle
    assert not put(site, source, tmp_path / "3", new := MODEL.files(3), "--quiet")
    assert site.files(source) == pickle | new


def test_put_of_an_index_needs_all_its_shards(site: Site, source: str, tmp_path: Path) -> None:
    new = MODEL.files(2, 2)
    first, second = sorted(new.keys() - {INDEX})
    site.store(source, MODEL.files(1))
    put(site, source, tmp_path / "first", {name: new[name] for name in (INDEX, first)})
    assert MODEL.single in site.names(source)
    put(site, source, tmp_path / "second", {name: new[name] for name in (INDEX, second)})
    assert site.files(source) == new


@pytest.mark.parametrize("count", [0, 1], ids=["deleted", "overwritten"])
def test_old_index_is_untrusted(site: Site, source: str, tmp_path: Path, count: int) -> None:
    outside = {"outside.safetensors": b"", "model/sibling.safetensors": b""}
    paths = ["../../outside.safetensors", "../sibling.safetensors", f"/{source}/outside.safetensors"]
    spared = dict.fromkeys(["notes.txt", "excluded.safetensors", "shared.safetensors", "far.safetensors"], b"")
    spared["model.safetensors.index.fp16.json"] = index_of("./shared.safetensors")
    outside[f"model/vae/{INDEX}"] = index_of("../unet/far.safetensors")
    old = {"old.safetensors": b"", "parts/old.safetensors": b""}
    old[INDEX] = b"\xef\xbb\xbf" + index_of(*paths, *spared, "./old.safetensors", "parts/old.safetensors")
    site.store(source, outside | {f"model/unet/{name}": data for name, data in (old | spared).items()})
    new = MODEL.files(2, count)
    write(tmp_path / "unet", new)
    site.check("put", f"s3://{source}/model", tmp_path, "--exclude=*excluded*")
    assert site.files(source) == outside | {f"model/unet/{name}": data for name, data in (new | spared).items()}


def test_damaged_index_costs_no_shard(site: Site, source: str, tmp_path: Path) -> None:
    old = MODEL.files(1, 2)
    shards = {name: data for name, data in old.items() if name != INDEX}
    new = MODEL.files(2)
    site.store(source, shards | {INDEX: old[INDEX][:-1]})
    put(site, source, tmp_path, new)
    assert site.files(source) == shards | new
    # Another index may have named them.
    site.store(source, old | (other := {"model.safetensors.index.fp16.json": b""}))
    put(site, source, tmp_path, new)
    assert site.files(source) == shards | other | new


def test_failed_put_stores_no_index_and_deletes_nothing(site: Site, source: str, tmp_path: Path) -> None:
    half = Family(variant="fp16")
    site.store(source, old := half.files(1, 2))
    write(tmp_path, half.files(2, 3))
    (tmp_path / "link").symlink_to(tmp_path / "absent")
    assert site.run("put", f"s3://{source}", tmp_path).returncode == 1
    assert old.items() <= site.files(source).items()


@pytest.mark.parametrize("shard", ["model.safetensors", "vision_model.safetensors", "model.00001.safetensors"])
def test_index_is_stored_after_shards_of_any_name(site: Site, source: str, tmp_path: Path, shard: str) -> None:
    site.store(source, old := MODEL.files(1, 2))
    write(tmp_path, {INDEX: index_of(shard), shard: b"2"})
    with site.refusing(lambda request: request.startswith("PUT") and request.split("?")[0].endswith(shard)):
        assert site.run("put", f"s3://{source}", tmp_path).returncode
    assert site.files(source) == old


@pytest.mark.parametrize("refused", ["^(DELETE|POST .*delete)", "^GET .*/other/"], ids=["delete", "read"])
def test_put_fails_if_it_cannot_delete_what_hides_it(site: Site, source: str, tmp_path: Path, refused: str) -> None:
    other = {f"other/{INDEX}": index_of("absent.safetensors")}
    write(tmp_path, new := MODEL.files(2, 2))
    with site.refusing(lambda request: bool(re.search(refused, request))):
        # The new index hides these shards.
        site.store(source, other | MODEL.files(1, 3))
        assert "may remain" in site.check("put", f"s3://{source}", tmp_path)
        site.store(source, other | MODEL.files(1))
        result = site.run("put", f"s3://{source}", tmp_path)
    assert result.returncode and f'"{MODEL.single}"' in result.stderr, result.stderr
    site.check("put", f"s3://{source}", tmp_path)
    assert site.files(source) == other | new


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_put_fails_if_it_cannot_update_a_manifest(site: Site, source: str, tmp_path: Path, method: str) -> None:
    old = MODEL.files(1, 3)
    site.store(source, old | {".manifest.json": json.dumps({"id": "0" * 32, "files": list(old)}).encode()})
    write(tmp_path, new := MODEL.files(2, 2))
    with site.refusing(lambda request: request.startswith(method) and "/.manifest.json" in request):
        result = site.run("put", f"s3://{source}", tmp_path)
    assert result.returncode and "may still name the replaced weights" in result.stderr, result.stderr
    site.check("put", f"s3://{source}", tmp_path)
    assert json.loads(site.files(source)[".manifest.json"])["files"] == sorted(new)


@pytest.mark.parametrize(
    ("kept", "new", "flags"),
    [
        ("model.safetensors", CONFIG | MODEL.files(2, 2), ["--nx"]),
        ("model.safetensors", {INDEX: index_of("a.safetensors", "absent.safetensors"), "a.safetensors": b""}, []),
        # vLLM prefers this stem. Without an index, it loads all safetensors.
        ("consolidated.safetensors", MODEL.files(2, 2), []),
        ("model-00001-of-00002.safetensors", MODEL.files(2), []),
        ("model-00001-of-00002.safetensors", Family(extension="bin").files(2), []),
        ("model.safetensors", {"adapter_model.safetensors": b"", "adapter_config.json": b""}, []),
        ("adapter_model.bin", MODEL.files(2) | {"adapter_config.json": b""}, []),
        # `Trainer` prefers any single file to an index.
        ("pytorch_model.bin", MODEL.files(2, 2) | {"trainer_state.json": b"{}"}, []),
    ],
    ids=[
        "skipped file",
        "absent shard",
        "other stem",
        "evicted index",
        "evicted index of another format",
        "model",
        "adapter",
        "step",
    ],
)
def test_put_names_the_weights_that_stay_in_its_way(
    site: Site, source: str, tmp_path: Path, kept: str, new: Files, flags: list[str]
) -> None:
    site.store(source, old := CONFIG | {kept: b"1"})
    assert f'instead of the uploaded weights: "{kept}"' in put(site, source, tmp_path, new, *flags)
    assert site.files(source) == old | new


def test_put_names_a_configuration_that_leads_to_other_weights(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, {"config.json": b'{"transformers_weights": "tuned.safetensors"}', "tuned.safetensors": b""})
    assert 'instead of the uploaded weights: "config.json"' in put(site, source, tmp_path, MODEL.files(2))
    assert not put(site, source, tmp_path, {"config.json": b"{}"}, "--quiet")


@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("allowed", range(1, 5))
def test_killed_save_over_a_manifest_is_noticed_without_marks(
    site: Site, path: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, allowed: int, is_pruned: bool
) -> None:
    source = path.replace("scratch", "disk")
    write(tmp_path, old := CONFIG | MODEL.files(1) | {"optimizer.pt": b"state"})
    _folder.upload(site.client, tmp_path, source, Group(None))
    if is_pruned:
        site.client.delete(f"{source}/optimizer.pt")
        (tmp_path / "optimizer.pt").unlink()
        del old["optimizer.pt"]
    with pytest.raises(Killed):
        client = Mortal(allowed, site.mirror.cache.url)
        save(source, {"weight": torch.zeros(1)}, files={"config.json": b"2"}, client=client)

    for from_fallback in False, True:
        try:
            found = site.fetch(source, from_fallback=from_fallback)
        except FileNotFoundError as error:
            # The shard alone overwrites nothing.
            assert "interrupted" in str(error) and allowed > 1
        else:
            assert found == old or (found["config.json"] == b"2" and "model.safetensors" not in found)
    if allowed == 3:
        # A model in a subdirectory does not replace the configuration.
        put(site, source, tmp_path_factory.mktemp("nested"), {"sub/model.safetensors": b""})
        with pytest.raises(FileNotFoundError, match="interrupted"):
            site.fetch(source)
        old["sub/model.safetensors"] = b""
    put(site, source, tmp_path, {})
    assert site.fetch(source) == old


def test_put_warns_whenever_it_skips_weights(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, CONFIG)
    assert not put(site, source, tmp_path, CONFIG | MODEL.files(1, 2), "--nx", "--quiet")
    assert "may be another version" in put(site, source, tmp_path, MODEL.files(2, 2), "--nx", "--quiet")


def test_put_skips_an_index_whose_shards_a_single_file_has_replaced(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, old := MODEL.files(1, 2))
    assert f'skipping "{INDEX}"' in put(site, source, tmp_path, MODEL.files(2) | {INDEX: old[INDEX]})
    assert site.files(source) == MODEL.files(2)


def test_put_keeps_an_index_whose_shards_get_has_left_out(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, both := MODEL.files(1) | MODEL.files(1, 2))
    site.check(*get(source, tmp_path, "--exclude=*-of-*"))
    put(site, source, tmp_path, {})
    assert site.files(source) == both


def test_save_to_a_directory_origin_needs_no_marks(site: Site, path: str) -> None:
    path = path.replace("scratch", "disk")
    tensors = {"a": torch.ones(1)}
    site.store(path, CONFIG | MODEL.files(1))
    # Each kill comes just before the index: over uploaded weights, and then over a save.
    for allowed, message in (3, "interrupted"), (2, "another save"):
        with pytest.raises(Killed):
            save(path, tensors, files={"config.json": b"killed"}, client=Mortal(allowed, site.mirror.cache.url))
        for from_fallback in False, True:
            with pytest.raises(OSError, match=message):
                site.fetch(path, from_fallback=from_fallback)
        save(path, tensors, files=CONFIG | {"old.txt": b"", "edited.txt": b""}, client=site.client)
    # The shards of the killed saves are still there, but are older than the index.
    site.client.put(f"{path}/edited.txt", b"mine")
    assert site.fetch(path)["edited.txt"] == b"mine"
    save(path, tensors, files=CONFIG, client=site.client)
    assert {name for name in site.names(path) if name.endswith(".txt")} == {"edited.txt"}


def test_single_file_is_no_rival_of_the_index_that_names_it(site: Site, source: str, tmp_path: Path) -> None:
    """MLX writes such an index."""
    site.store(source, old := MODEL.files(1))
    assert not put(site, source, tmp_path, new := {INDEX: index_of(MODEL.single)}, "--quiet")
    assert site.files(source) == old | new


def test_put_deletes_what_get_has_left_out_only_for_new_weights(site: Site, source: str, tmp_path: Path) -> None:
    pickle = Family(extension="bin")
    site.store(source, old := pickle.files(1) | MODEL.files(1))
    site.check(*get(source, tmp_path, "--include=*.bin"))
    (tmp_path / pickle.single).touch()
    put(site, source, tmp_path, {})
    assert site.files(source) == old
    put(site, source, tmp_path, new := pickle.files(2))
    assert site.files(source) == new


def test_model_in_another_format_is_no_interrupted_save(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, {"model-0123456789ab-00001-of-00002.safetensors": b"of a killed save"})
    put(site, source, tmp_path, new := Family(extension="bin").files(1))
    assert contents(fetch_directory(source, client=site.client)) == new


@pytest.mark.parametrize("naming", ["save_pretrained", "by layer"])
@pytest.mark.parametrize("flags", [[], ["--exclude=*.index.json"]], ids=["with index", "without index"])
def test_edited_shard_stops_an_update_of_its_model(
    site: Site, source: str, tmp_path: Path, naming: str, flags: list[str]
) -> None:
    old = CONFIG | MODEL.files(1, 2, naming)
    new = {"config.json": b"2"} | MODEL.files(2, 2, naming)
    first, second = sorted(old.keys() - {INDEX, *CONFIG})
    site.store(source, old)
    site.check(*get(source, tmp_path, *flags))
    write(tmp_path, {first: old[first][:10]})
    site.client.put(f"{source}/notes.txt", b"")
    assert "kept what has been edited" in site.check(*get(source, tmp_path, *flags))
    before = contents(tmp_path)
    for name in "config.json", second, first:
        site.client.put(f"{source}/{name}", new[name])
        result = site.run(*get(source, tmp_path, *flags))
        assert result.returncode == 1 and f'{first}" has been edited' in result.stderr
        assert contents(tmp_path) == before
    (tmp_path / first).unlink()
    site.check(*get(source, tmp_path, *flags))
    assert contents(tmp_path) == before | {name: new[name] for name in ("config.json", first, second)}


def test_truncated_shard_of_a_hub_gets_no_new_configuration(site: Site, tmp_path: Path) -> None:
    repository = site.hub.add("acme/truncated", old := CONFIG | MODEL.files(1, 2, "by layer"))
    fetch_directory("hf://acme/truncated", tmp_path, client=site.client)
    write(tmp_path, damage := {"layers-1.safetensors": b""})
    repository.commit(old | {"config.json": b"2"})
    with pytest.raises(FileExistsError, match="layers-1.* has been edited"):
        fetch_directory("hf://acme/truncated", tmp_path, client=site.client)
    assert contents(tmp_path) == old | damage


@pytest.mark.parametrize("model", ["chat", "Mixture-of-Experts", "chat-Chain-of-Thought"])
@pytest.mark.parametrize("end", ["-00001-of-00001", ""], ids=["one part", "not split"])
def test_truncated_part_of_a_gguf_stops_only_its_own_update(
    site: Site, source: str, tmp_path: Path, model: str, end: str
) -> None:
    first, second = (f"{model}-Q8_0-0000{number}-of-00002.gguf" for number in (1, 2))
    other = f"{model}-Q4_0{end}.gguf"
    site.store(source, dict.fromkeys([first, second, other], b"1"))
    site.check(*get(source, tmp_path))
    write(tmp_path, {first: b""})
    site.client.put(f"{source}/{other}", b"2")
    site.check(*get(source, tmp_path))
    site.client.put(f"{source}/{second}", b"2")
    result = site.run(*get(source, tmp_path))
    assert result.returncode == 1 and f'{first}" has been edited' in result.stderr
    assert contents(tmp_path) == {first: b"", second: b"1", other: b"2"}


def test_other_edited_files_stay(site: Site, source: str, tmp_path: Path) -> None:
    others = dict.fromkeys(["config.json", "training_args.bin", "model-00007-of-00009.safetensors"], b"1")
    site.store(source, others | MODEL.files(1, 2) | Family(variant="fp16").files(1))
    site.check(*get(source, tmp_path))
    write(tmp_path, edits := dict.fromkeys([*others, "model.fp16.safetensors"], b"mine"))
    new = MODEL.files(2, 2)
    site.client.put_many({f"{source}/{name}": data for name, data in (dict.fromkeys(others, b"2") | new).items()})
    assert "kept what has been edited" in site.check(*get(source, tmp_path))
    assert contents(tmp_path) == edits | new


@pytest.mark.parametrize("fetched", [MODEL, Family(extension="bin")], ids=["same format", "other format"])
def test_own_weights_hide_no_update(site: Site, source: str, tmp_path: Path, fetched: Family) -> None:
    site.store(source, CONFIG | fetched.files(1, 2))
    site.check(*get(source, tmp_path))
    write(tmp_path, MODEL.files(7))
    site.check(*get(source, tmp_path))
    site.store(source, CONFIG | fetched.files(2, 2))
    assert 'model.safetensors" could be loaded' in site.run(*get(source, tmp_path)).stderr


def test_weights_saved_in_place_hide_no_update(site: Site, source: str, tmp_path: Path) -> None:
    """`save_pretrained` deletes the shards, and the index of a model's next version has the same bytes."""
    shards = [f"model-0000{number}-of-00002.safetensors" for number in (1, 2)]
    site.store(source, CONFIG | {INDEX: index_of(*shards)} | dict.fromkeys(shards, b"1"))
    site.check(*get(source, tmp_path))
    for name in shards:
        (tmp_path / name).unlink()
    write(tmp_path, MODEL.files(7))
    site.client.put_many({f"{source}/{name}": b"2" for name in shards})
    assert 'model.safetensors" could be loaded' in site.run(*get(source, tmp_path)).stderr


@pytest.mark.parametrize("deleted", ["config.json", "layers-1.safetensors"])
def test_deleted_file_returns_beside_an_edit_only_in_its_old_version(
    site: Site, source: str, tmp_path: Path, deleted: str
) -> None:
    site.store(source, CONFIG | MODEL.files(1, 2, "by layer"))
    site.check(*get(source, tmp_path))
    write(tmp_path, {"layers-0.safetensors": b"mine"})
    (tmp_path / deleted).unlink()
    site.check(*get(source, tmp_path))
    (tmp_path / deleted).unlink()
    site.client.put(f"{source}/{deleted}", b"2")
    result = site.run(*get(source, tmp_path))
    assert result.returncode == 1 and 'layers-0.safetensors" has been edited' in result.stderr


def test_eviction_after_a_killed_update_mixes_nothing(site: Site, path: str, tmp_path: Path) -> None:
    site.store(path, CONFIG | (weights := MODEL.files(1)))
    site.check(*get(path, tmp_path))
    site.store(path, {"config.json": b"2"} | MODEL.files(2))
    site.run(*get(path, tmp_path), on_call=lambda _: None if (tmp_path / "config.json").exists() else KILL)
    site.client.delete(f"{path}/{MODEL.single}")
    assert 'model.safetensors" could be loaded' in site.run(*get(path, tmp_path)).stderr
    assert contents(tmp_path) == weights


def test_evicted_configuration_gets_no_weights_of_another_format(site: Site, path: str, tmp_path: Path) -> None:
    site.store(path, old := CONFIG | Family(extension="bin").files(1))
    site.check(*get(path, tmp_path / "copy"))
    put(site, path, tmp_path / "new", {"config.json": b"2"} | MODEL.files(2))
    site.client.delete(f"{path}/config.json")
    assert 'config.json" could be loaded' in site.run(*get(path, tmp_path / "copy")).stderr
    assert contents(tmp_path / "copy") == old


def test_evicted_shard_of_any_name_is_not_mixed_with_new_ones(site: Site, path: str, tmp_path: Path) -> None:
    site.store(path, old := MODEL.files(1, 2, "by layer"))
    site.check(*get(path, tmp_path))
    site.store(path, MODEL.files(2, 2, "by layer"))
    site.client.delete(f"{path}/layers-0.safetensors")
    assert "layers-0" in site.run(*get(path, tmp_path)).stderr and contents(tmp_path) == old


@pytest.mark.parametrize("naming", SHARD_NAMES)
def test_weights_follow_their_index_whatever_the_patterns(site: Site, source: str, tmp_path: Path, naming: str) -> None:
    half = Family(variant="fp16").files(1, 2, naming)
    for version, count in enumerate([2, 3, 0, 1]):
        files = CONFIG | MODEL.files(version, count, naming)
        site.store(source, files | half)
        site.check(*get(source, tmp_path, "--include=config.json" if version else "--exclude=*fp16*"))
        assert contents(tmp_path) == files


@pytest.mark.parametrize(("naming", "pattern"), [("save_pretrained", "*-of-00002.*"), ("by layer", "layers-[01].*")])
def test_whole_model_stays_whole(site: Site, source: str, tmp_path: Path, naming: str, pattern: str) -> None:
    """The patterns select all of the old shards, but not of the new ones."""
    for count in 2, 3:
        site.store(source, files := CONFIG | MODEL.files(count, count, naming))
        site.check(*get(source, tmp_path, "--include=*.json", f"--include={pattern}"))
        assert contents(tmp_path) == files


def test_part_of_a_model_stays_a_part(site: Site, source: str, tmp_path: Path) -> None:
    for version, pattern in enumerate(["layers-0.*", "config.json"]):
        site.store(source, CONFIG | MODEL.files(version, 3, "by layer"))
        site.check(*get(source, tmp_path, "--include=*.json", f"--include={pattern}"))
        assert contents(tmp_path).keys() == {*CONFIG, INDEX, "layers-0.safetensors"}


@pytest.mark.parametrize("mode", ["through", "back,survive=nodes"])
def test_put_delete_turns_a_file_into_a_directory_and_back(tmp_path: Path, mode: str) -> None:
    origin = tmp_path / "origin"
    origin.mkdir()
    with ports.start([f"runs=file://{origin},write={mode}"]) as full:
        variables = full.variables("{redis}")
        for number, name in enumerate(["state", "state/part", "state"]):
            write(tmp_path / str(number), {name: b"new"})
            ports.command("put", "--delete", "s3://runs/a", str(tmp_path / str(number)), **variables)
            if mode != "through":
                ports.command("flush", "runs", **variables)
            assert [it for it in origin.rglob("*") if it.is_file()] == [origin / "a" / name]
