"""Gives PyTorch's tensors the buffer protocol, without importing PyTorch."""

from __future__ import annotations

import ctypes
import sys
from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    from torch import Tensor
    from typing_extensions import Buffer

Memory: TypeAlias = "Buffer | Tensor"


def is_plain(tensor: Tensor) -> bool:
    """Returns whether the tensor's values are simply the bytes of its storage."""
    torch = sys.modules["torch"]
    return (
        type(tensor).__torch_dispatch__ is torch.Tensor.__torch_dispatch__
        and tensor.layout == torch.strided
        and not (tensor.is_quantized or tensor.is_nested or tensor.is_conj() or tensor.is_neg())
    )


def span_of(tensor: Tensor) -> int:
    """Returns the number of bytes from a tensor's first element to the end of its last."""
    last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
    return (last + 1) * tensor.element_size()


def check_allocated(tensor: Tensor) -> None:
    """Raises ValueError if the tensor has no memory for its elements, for instance because FSDP has freed it."""
    if tensor.is_meta:
        raise ValueError("the tensor is on the device meta, which has no memory")
    if is_plain(tensor) and tensor.numel():
        if tensor.storage_offset() * tensor.element_size() + span_of(tensor) > tensor.untyped_storage().nbytes():
            raise ValueError("the tensor's storage has been freed")


def as_buffer(memory: Any) -> Buffer:
    """Returns a tensor's bytes without a copy. Returns anything else unchanged."""
    tensor_class: Any = getattr(sys.modules.get("torch"), "Tensor", ())
    if not isinstance(memory, tensor_class):
        return memory
    if not memory.is_cpu:
        raise ValueError(f"the tensor is on the device {memory.device}: expected cpu")
    if not is_plain(memory):
        raise TypeError("expected a dense tensor that is not distributed, quantized or a conjugate view")
    if not memory.is_contiguous():
        raise BufferError("the tensor is not contiguous")
    check_allocated(memory)
    # Tensor.numpy() would make the storage unresizable forever, which breaks FSDP.
    buffer: Any = (ctypes.c_ubyte * memory.nbytes).from_address(memory.data_ptr())
    buffer.storage = memory.untyped_storage()
    return buffer
