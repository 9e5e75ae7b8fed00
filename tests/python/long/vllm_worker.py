"""Makes the workers of a vLLM without compiled kernels run on a CPU. They import it for `--worker-extension-cls`."""

import hashlib
import itertools
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor
from vllm import _custom_ops
from vllm.v1.worker.cpu_model_runner import CPUModelRunner
from vllm.v1.worker.cpu_worker import CPUWorker


class Extension:
    model_runner: Any

    def digests(self) -> dict[str, str]:
        """Returns a hash of each parameter of this rank."""
        parameters = dict(self.model_runner.get_model().named_parameters())
        assert all(parameter.numel() for parameter in parameters.values())
        return {
            name: hashlib.sha256(value.data.view(torch.uint8).numpy()).hexdigest() for name, value in parameters.items()
        }


def _tokens(bounds: Tensor) -> Iterator[tuple[int, int, int]]:
    """Yields each token of a batch, its sequence, and the number of tokens that follow it there."""
    for sequence, (first, end) in enumerate(itertools.pairwise(bounds.tolist())):
        yield from ((token, sequence, end - token - 1) for token in range(first, end))


def _map_slots(bounds: Tensor, positions: Tensor, blocks: Tensor, slots: Tensor, block_size: int) -> None:
    for token, sequence, _ in _tokens(bounds):
        block, offset = divmod(int(positions[token]), block_size)
        slots[token] = blocks[sequence, block] * block_size + offset


def _write_cache(
    key: Tensor, value: Tensor, key_cache: Tensor, value_cache: Tensor, slots: Tensor, *_: Any, **__: Any
) -> None:
    for token, slot in enumerate(slots.tolist()):
        if slot >= 0:
            block, offset = divmod(slot, key_cache.shape[2])
            key_cache[block, :, offset] = key[token]
            value_cache[block, :, offset] = value[token]


def _attention(query: Tensor, output: Tensor, scale: float, **inputs: Any) -> None:
    def history(cache: Tensor, sequence: int, length: int) -> Tensor:
        heads = torch.cat([cache[block] for block in inputs["block_table"][sequence]], dim=1)[:, :length]
        return heads.repeat_interleave(query.shape[1] // len(heads), dim=0).float()

    for token, sequence, later in _tokens(inputs["query_start_loc"]):
        length = int(inputs["seq_lens"][sequence]) - later
        scores = torch.einsum("hd,htd->ht", query[token].float(), history(inputs["key_cache"], sequence, length))
        values = history(inputs["value_cache"], sequence, length)
        output[token] = torch.einsum("ht,htd->hd", (scores * scale).softmax(-1), values)


def _allocate_stage_inputs(runner: Any) -> None:
    """Replaces the warm-up, which a later pipeline stage needs, but which vLLM skips unless it compiles the model."""
    allocate = runner.model.make_empty_intermediate_tensors
    runner.intermediate_tensors = allocate(runner.max_num_tokens, runner.model_config.dtype, runner.device)


def _nothing(*_: Any, **__: Any) -> None:
    pass


vars(_custom_ops).update(
    cpu_attention_with_kv_cache=_attention,
    cpu_attn_get_scheduler_metadata=_nothing,
    cpu_attn_reshape_and_cache=_write_cache,
)
vars(torch.ops._C).update(
    compute_slot_mapping_kernel_impl=_map_slots,
    greedy_argmax=lambda logits: torch.argmax(logits, dim=-1),
    init_cpu_memory_env=_nothing,
    silu_and_mul=None,
)
CPUModelRunner.warming_up_model = _allocate_stage_inputs
CPUWorker._should_warm_up_model = lambda _: True
# On a processor with AMX, vLLM would choose compiled kernels for small matrices.
torch.cpu._is_amx_tile_supported = lambda: False
