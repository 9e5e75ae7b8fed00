"""Runs a function in each process of a distributed job."""

import contextlib
import functools
import multiprocessing
import os
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import torch.distributed as dist
from harness import TIMEOUT

# The ranks are new processes, but share the time that the imports take.
CONTEXT = multiprocessing.get_context("forkserver")
CONTEXT.set_forkserver_preload(["pytest", "s3fs", "torch._dynamo", "torch.distributed.checkpoint.state_dict"])

# PyTorch 2.4 frees a group with the GIL held, and deadlocks if gloo's thread has yet to free the last broadcast.
NEVER_FREED: list[Any] = []


def _main(rendezvous: dict[str, Any], environment: dict[str, str], work: Callable[[], None]) -> None:
    os.environ.update(environment)
    original = dist.init_process_group

    def init_process_group(*arguments: Any, **options: Any) -> None:
        # In place of torchrun's variables, whose store would listen on all addresses.
        original(*arguments, **rendezvous | options)
        NEVER_FREED.append(dist.group.WORLD)
        # A rank that exits while another is still connecting makes that one fail.
        store = dist.distributed_c10d._get_default_store()
        store.set(f"connected-{dist.get_rank()}", "")
        store.wait([f"connected-{rank}" for rank in range(dist.get_world_size())])

    dist.init_process_group = init_process_group
    work()


@contextlib.contextmanager
def job(size: int, function: Callable[..., None], *arguments: Any) -> Iterator[list[Any]]:
    """Starts the ranks, and kills them at the end."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        processes = []
        for rank in range(size):
            rendezvous = {"init_method": f"file://{folder}/store", "rank": rank, "world_size": size}
            work = functools.partial(function, *arguments)
            environment = {**os.environ, "LOCAL_RANK": str(rank)}
            processes.append(process := CONTEXT.Process(target=_main, args=(rendezvous, environment, work)))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        yield processes


def wait(processes: list[Any], timeout: float = TIMEOUT) -> None:
    for process in processes:
        process.join(timeout)
        assert process.exitcode == 0
