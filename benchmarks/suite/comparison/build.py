"""Finds or compiles the builds to compare."""

import dataclasses
import fcntl
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from ..processes import Failed, output, progress

ROOT = Path(__file__).resolve().parents[3]
FOLDER = ROOT / "target/comparison"

PREVIOUS_RELEASE = "0c1c52c723a9895897ca40fa26ae7b5f74032d38"
WORK_TREE = "work-tree"

# One command, so that the program and the package share their compiled crates.
CARGO = "cargo build --release --locked -p infinicache -p infinicache-python --features infinicache-python/extension"


@dataclasses.dataclass(frozen=True)
class Build:
    """A directory with the program `infinicache`, and with the Python package in `python/`."""

    folder: Path
    variables: dict[str, str] = dataclasses.field(default_factory=dict)

    @property
    def binary(self) -> str:
        return str(self.folder / "infinicache")

    @property
    def package(self) -> str:
        return str(self.folder / "python")


def lock_folder() -> None:
    """Keeps other comparisons out until this process exits. They would replace its builds, and disturb its rounds."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(FOLDER, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise Failed("another comparison is running") from error


def find(name: str) -> Path:
    """Returns the directory of a build. `name` is such a directory, a commit, or `WORK_TREE`."""
    if name == WORK_TREE:
        return compile_tree(ROOT, FOLDER / "cargo-work-tree", FOLDER / WORK_TREE)
    if (Path(name) / "infinicache").is_file():
        return Path(name).resolve()
    try:
        commit = output(["git", "-C", ROOT, "rev-parse", "--verify", f"{name}^{{commit}}"]).strip()
    except Failed as error:
        raise Failed(f"{name} is neither a directory with a build, nor a commit that this clone has") from error
    if not (FOLDER / commit).exists():
        with tempfile.TemporaryDirectory() as scratch:
            output(["git", "-C", ROOT, "archive", "--prefix=source/", f"--output={scratch}/archive", commit])
            # With their own times, cargo would take the files for those of a commit that it compiled earlier.
            output(["tar", "--extract", "--touch", f"--file={scratch}/archive", f"--directory={scratch}"])
            compile_tree(Path(scratch, "source"), FOLDER / "cargo-commits", FOLDER / commit)
    return FOLDER / commit


def compile_tree(source: Path, cargo_target: Path, folder: Path) -> Path:
    """Compiles `source`, and makes `folder` its build."""
    progress(f"building {folder.name}")
    variables = {"CARGO_TARGET_DIR": str(cargo_target), "PYO3_BUILD_EXTENSION_MODULE": "1"}
    if subprocess.run([*CARGO.split(), "--bin=infinicache", "--lib"], cwd=source, env=os.environ | variables).returncode:
        raise Failed(f"cannot build {folder.name}")
    # An interrupted copy must not count as a build.
    partial = folder.with_suffix(".partial")
    for old in (partial, folder):
        shutil.rmtree(old, ignore_errors=True)
    package = shutil.copytree(source / "python/infinicache", partial / "python/infinicache")
    shutil.copy(cargo_target / "release/libinfinicache_python.so", Path(package, "_native.abi3.so"))
    shutil.copy(cargo_target / "release/infinicache", partial)
    return partial.rename(folder)
