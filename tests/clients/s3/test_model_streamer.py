"""The Run:ai model streamer, which vLLM uses for s3://, on the weights of a real model."""

import os
from pathlib import Path

import safetensors.torch
import torch
from runai_model_streamer import SafetensorsStreamer, pull_files
from support import assert_becomes_cached, recipe, run_recipe, shell

MODEL = Path(os.environ["MODEL_DIRECTORY"])
EXPECTED = safetensors.torch.load_file(MODEL / "model.safetensors")
# The recipe's variables, which the streamer reads from this process's environment.
for line in shell(recipe("Model weights", "sh") + "env | grep ^RUNAI_").splitlines():
    os.environ.update([line.split("=", 1)])


def assert_is_model(weights):
    assert len(weights) > 100 and weights.keys() == EXPECTED.keys()
    assert [name for name, tensor in weights.items() if not torch.equal(tensor, EXPECTED[name])] == []


def test_weights_recipe_reads_the_origin_once(origin):
    for name in "model.safetensors", "config.json":
        origin.s3.upload_file(str(MODEL / name), **origin.at("models", f"resnet18/{name}"))
    assert_becomes_cached(lambda: assert_is_model(run_recipe("Model weights")["weights"]))
    pull_files("s3://models/resnet18", "pulled", allow_pattern=["*.json"])
    assert Path("pulled/config.json").read_bytes() == (MODEL / "config.json").read_bytes()


def test_weights_in_a_cache_bucket(s3):
    s3.upload_file(str(MODEL / "model.safetensors"), "scratch", "model.safetensors")
    with SafetensorsStreamer() as streamer:
        streamer.stream_file("s3://scratch/model.safetensors")
        assert_is_model(dict(streamer.get_tensors()))
