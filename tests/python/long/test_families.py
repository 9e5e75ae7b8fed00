"""Saves and loads a tiny model of each family of transformers, and compares that with a local directory."""

import contextlib
import copy
import re
import shutil
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers
from samples import assert_same
from transformers.models.auto import modeling_auto

from infinicache import Client
from infinicache.transformers import from_pretrained, save_pretrained

pytestmark = pytest.mark.usefixtures("patient_saves")
MAX_PARAMETERS = 30_000_000
# Families differ in which sizes must fit together, so these are tried in turn. Each is the limit for some names.
LAYERS = {r"(num|n)_(hidden_|encoder_|decoder_)?layers?|(encoder|decoder)_layers|depth": 2}
EXPERTS = {r"(num|n)_(local_|routed_)?experts|moe_num_experts": 4}
WIDTHS = {
    r".*(hidden_size|hidden_dim|embed_dim|embedding_size|intermediate_size|ffn_dim|lora_rank)": 32,
    r"d_model|d_ff|d_inner|n_embd|dim|emb_dim|projection_dim": 32,
    r".*(attention_heads|key_value_heads)|num_heads|n_heads?": 2,
}
RECIPES = [
    LAYERS | EXPERTS | WIDTHS | {r".*vocab_size.*": 256, r".*token_(id|index)": 1, r"head_dim": 16},
    LAYERS | EXPERTS | WIDTHS,
    EXPERTS | WIDTHS,
    LAYERS,
    {},
]


def shrink(config: Any, recipe: dict[str, int]) -> None:
    layers = vars(config).get("num_hidden_layers")
    for name, value in list(vars(config).items()):
        if isinstance(value, transformers.PreTrainedConfig):
            shrink(value, recipe)
        elif type(value) is int:
            limits = [limit for pattern, limit in recipe.items() if re.fullmatch(pattern, name)]
            vars(config)[name] = min([value, *limits])
    for name, value in list(vars(config).items()):
        if isinstance(value, list) and len(value) == layers and "layer" in name:
            vars(config)[name] = value[: config.num_hidden_layers]


def build(family: str, class_name: str, folder: Path) -> Any:
    """Returns a tiny model that transformers itself can save and load, or None."""
    for recipe in RECIPES:
        with contextlib.suppress(Exception):
            kind = getattr(transformers, class_name)
            shrink(config := transformers.AutoConfig.for_model(family), recipe)
            with torch.device("meta"):
                if sum(tensor.numel() for tensor in kind(copy.deepcopy(config)).state_dict().values()) > MAX_PARAMETERS:
                    continue
            shutil.rmtree(folder, ignore_errors=True)
            (model := kind(config)).save_pretrained(folder)
            return model, seeded(lambda kind=kind: kind.from_pretrained(folder))  # type: ignore[misc]
    return None


def seeded(load: Callable[[], Any]) -> Any:
    """A load gives random values to what a save leaves out."""
    torch.manual_seed(0)
    return load()


def describe(model: Any) -> Any:
    ties: dict[int, list[str]] = {}
    for name, parameter in model.named_parameters(remove_duplicate=False):
        ties.setdefault(id(parameter), []).append(name)
    settings = model.config.to_json_string(), getattr(model, "generation_config", None)
    return type(model), model.training, settings, list(ties.values())


def test_round_trip_equals_that_through_a_directory(client: Client, path: str, tmp_path: Path) -> None:
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    warnings.simplefilter("ignore")
    # A head has the tied weights, so the later tables win.
    families: dict[str, Any] = {}
    for task in "", "FOR_PRETRAINING_", "FOR_SEQ_TO_SEQ_CAUSAL_LM_", "FOR_CAUSAL_LM_", "FOR_IMAGE_TEXT_TO_TEXT_":
        families |= getattr(modeling_auto, f"MODEL_{task}MAPPING_NAMES")
    unbuilt = []
    failures = {}
    for family, names in families.items():
        if not (built := build(family, names if isinstance(names, str) else names[0], tmp_path / "model")):
            unbuilt.append(family)
            continue
        model, expected = built
        try:
            save_pretrained(f"{path}/{family}", model)
            found = seeded(lambda family=family: from_pretrained(f"{path}/{family}")[0])  # type: ignore[misc]
            assert_same(found.state_dict(), expected.state_dict())
            assert describe(found) == describe(expected)
        except Exception as error:
            failures[family] = repr(error)[:300]
        client.delete_many(file.path for file in client.list(f"{path}/"))
    compared = len(families) - len(unbuilt)
    print(f"compared {compared} of {len(families)} families; these have no tiny model: {' '.join(unbuilt)}")
    assert not failures and compared >= 550
