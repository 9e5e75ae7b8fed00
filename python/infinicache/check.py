"""Loads a model onto a device, compares each tensor with its stored bytes, and prints the speed.

Run it as `python -m infinicache.check MODEL`. With `torchrun --nproc-per-node N -m`, the ranks share their reads.
"""

from __future__ import annotations

import argparse
import os
import sys
import time

import torch
import torch.distributed as dist

from ._group import Group
from ._model import Model

__all__: list[str] = []


def _check(path: str, device: torch.device, ranks: Group) -> bool:
    model = Model.open(path, None, None, ranks)
    sources = model.select(model.tensors, None)
    # This comes first, so that the timed load finds the model cached.
    wrong = []
    for name, tensor in model.iterate(None, device, False):
        source = sources[name]
        stored = torch.empty(source.span, dtype=torch.uint8)
        model.client.read_ranges_into(source.file.path, [(source.offset, stored)], etag=source.file.etag)
        if source.span and not torch.equal(tensor.reshape(-1).view(torch.uint8).cpu(), stored):
            wrong.append(name)

    began = time.perf_counter()
    size = sum(tensor.nbytes for _, tensor in model.iterate(None, device, False))
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    rate = size / (time.perf_counter() - began)
    verdict = f"{len(wrong)} differ, such as {wrong[0]!r}" if wrong else "all correct"
    print(
        f"rank {ranks.rank}, {device}: {len(sources)} tensors, {verdict}; {size / 1e9:.2f} GB at {rate / 1e9:.2f} GB/s"
    )
    return not wrong


def _main() -> None:
    parser = argparse.ArgumentParser("python -m infinicache.check", description=__doc__)
    parser.add_argument("model", help="BUCKET/DIRECTORY or hf://OWNER/NAME")
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda", help="default: cuda")
    options = parser.parse_args()
    if options.device == "cuda":
        if not torch.cuda.is_available():
            parser.error("PyTorch finds no GPU: use --device cpu")
        torch.cuda.set_device(int(os.environ.get("LOCAL_RANK", 0)))
    if "RANK" in os.environ:
        dist.init_process_group("nccl" if options.device == "cuda" else "gloo")
    try:
        with Group(dist.group.WORLD) as ranks:
            is_correct = _check(options.model, torch.device(options.device), ranks)
    except (OSError, ValueError) as error:
        sys.exit(f"cannot load {options.model}: {error}")
    sys.exit(0 if is_correct else 1)


if __name__ == "__main__":
    _main()
