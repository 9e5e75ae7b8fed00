"""A training job that saves checkpoints to the write-back bucket, and publishes weights in the kept one."""

import itertools
import warnings
from collections.abc import Callable
from typing import TypeVar

import torch
import torch.distributed.checkpoint as dcp

from infinicache import checkpoint, safetensors

from . import stalls
from .content import KIB, MIB, content
from .journal import Failed, Journal
from .protocols import package_client
from .site import PROXIES, Site

T = TypeVar("T")
Tensors = dict[str, torch.Tensor]
CHECKPOINT_SIZES = {"weight": 5 * MIB, "moment": MIB + 1, "step": 8}
WEIGHT_SIZES = {"weight": 2 * MIB, "bias": 4 * KIB}


def tensors(label: str, sizes: dict[str, int]) -> Tensors:
    return {
        name: torch.frombuffer(bytearray(content(f"{label} {name}", size)), dtype=torch.uint8)
        for name, size in sizes.items()
    }


class Trainer:
    def __init__(self, site: Site, journal: Journal, seed: int) -> None:
        self.name = f"training-{seed}"
        self._journal = journal
        self._client = package_client(site)
        self._run = checkpoint.Run(f"ckpt/{self.name}", keep=2, client=self._client)
        self._steps = itertools.count(1)
        self._saved: int | None = None
        # PyTorch warns that there is no process group, and the package warns of each outage of the origin.
        warnings.simplefilter("ignore")

    def step(self) -> float:
        # The previous checkpoint is loaded only now, so that it has been through the faults since its save.
        self._resume()
        step = next(self._steps)
        state = tensors(f"{self.name} {step}", CHECKPOINT_SIZES)
        dependencies = [stalls.REVALIDATION, stalls.BACKLOG_ROOM]
        self._retry("save", step, lambda: dcp.save(state, storage_writer=self._run.writer(step)), dependencies)
        self._saved = step

        path = f"kept/{self.name}/{step}"
        weights = tensors(path, WEIGHT_SIZES)
        self._retry("publish", step, lambda: safetensors.save(path, weights, keep=2, client=self._client), [])
        loaded = self._retry("load weights", step, lambda: safetensors.load(path, client=self._client), [])
        self._compare(path, loaded, weights)
        self._journal.count("bytes written", sum(CHECKPOINT_SIZES.values()) + sum(WEIGHT_SIZES.values()))
        return 6

    def finish(self) -> None:
        self._resume()

    def _resume(self) -> None:
        step = self._saved
        if step is None:
            return
        latest = self._retry("latest", step, self._run.latest, [stalls.ORIGIN])
        if latest != step:
            self._journal.violation(f"ckpt/{self.name}: the latest checkpoint is {latest}, after the save of {step}")
        state = tensors("before the load", CHECKPOINT_SIZES)
        self._retry("load", step, lambda: dcp.load(state, storage_reader=self._run.reader(step)), [stalls.ORIGIN])
        self._compare(f"ckpt/{self.name}/{step}", state, tensors(f"{self.name} {step}", CHECKPOINT_SIZES))

    def _retry(self, action: str, step: int, call: Callable[[], T], dependencies: list[str]) -> T:
        def attempt() -> T:
            try:
                return call()
            except (OSError, dcp.CheckpointException) as error:
                raise Failed(error) from error

        size = sum(CHECKPOINT_SIZES.values())
        return self._journal.retry(f"trainer {action}", f"step {step}", attempt, [*PROXIES, *dependencies], size=size)

    def _compare(self, path: str, found: Tensors, expected: Tensors) -> None:
        if found.keys() != expected.keys() or not all(torch.equal(found[name], expected[name]) for name in expected):
            self._journal.violation(f"{path} has wrong tensors")
        self._journal.count("bytes verified", sum(tensor.numel() for tensor in found.values()))
