"""The gate for a release, with parts that take no time."""

import runpy
import subprocess
from pathlib import Path
from typing import Any

import pytest
from harness import ROOT, until

GATE = runpy.run_path(str(ROOT / "scripts/release/gate"))
Part, check = GATE["Part"], GATE["check"]
COMMIT = "git -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty --message=change"


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    (tmp_path / ".gitignore").write_text("target\n")
    subprocess.run(f"git init --quiet && git add . && {COMMIT}", shell=True, cwd=tmp_path, check=True)
    return tmp_path


def test_run_continues_after_a_failure_and_resumes(clone: Path, capsys: Any) -> None:
    parts = [Part("first", 1, "test -e target/fixed"), Part("second", 1, "echo >>target/runs")]
    assert not check(clone, parts, parts, parts)
    assert "| first | FAILED | 0 |\n| second | passed | 0 |" in capsys.readouterr().out

    (clone / "target/fixed").touch()
    assert check(clone, parts, parts, parts)
    assert "| first | passed at attempt 2 |" in capsys.readouterr().out
    assert (clone / "target/runs").read_text() == "\n"


def test_part_that_has_not_run_on_this_commit_is_no_pass(clone: Path, capsys: Any) -> None:
    parts = [Part("first", 1, "true"), Part("second", 1, "true")]
    assert not check(clone, parts, parts[:1], parts)
    assert "| second | NOT RUN |" in capsys.readouterr().out
    assert check(clone, parts, parts, parts)
    subprocess.run(COMMIT, shell=True, cwd=clone, check=True)
    assert not check(clone, parts, [], parts)


@pytest.mark.parametrize("change", ["touch new", COMMIT])
def test_part_does_not_count_if_the_files_have_changed(clone: Path, change: str) -> None:
    parts = [Part("first", 1, change)]
    with pytest.raises(SystemExit):
        check(clone, parts, parts, parts)
    assert not list(clone.rglob("*.jsonl"))


def test_part_that_hangs_fails_and_leaves_no_process(clone: Path) -> None:
    parts = [Part("hangs", 0.05, "sleep 600 & echo $! >target/pid; trap 'wait; exit 0' TERM; wait")]
    assert not check(clone, parts, parts, parts)
    until(lambda: not Path("/proc", (clone / "target/pid").read_text().strip()).exists())
