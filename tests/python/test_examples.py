"""The Python examples. They run in the test's process, because a new one would spend seconds on its imports.

long/test_tutorial.py runs them with the commands of examples/README.md, and long/test_vllm.py has the one for vLLM.
"""

import runpy
from typing import Any

import pytest
import safetensors.torch as reference
from harness import EXAMPLES, TOOLS
from mirrored import Mirror
from samples import assert_same


def run(script: str, *arguments: str) -> dict[str, Any]:
    """Runs an example, and returns its variables."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.argv", [script, *arguments])
        return runpy.run_path(str(EXAMPLES / script), run_name="__main__")


def test_load_model(mirror: Mirror) -> None:
    file = TOOLS / "model/model.safetensors"
    mirror.hub.add("timm/resnet18.a1_in1k", {file.name: file.read_bytes()})
    assert_same(run("load_model.py")["weights"], reference.load_file(file))


def test_resumed_training_ends_like_an_uninterrupted_one(path: str, capsys: Any) -> None:
    run("resume_training.py", f"ckpt/{path}/resumed", "7")
    resumed = run("resume_training.py", f"ckpt/{path}/resumed", "12")
    assert "starting at step 7\n" in capsys.readouterr().out
    uninterrupted = run("resume_training.py", f"ckpt/{path}/uninterrupted", "12")
    assert_same(resumed["model"].state_dict(), uninterrupted["model"].state_dict())
