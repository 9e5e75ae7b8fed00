"""GPUs and NCCL for a machine that has neither. Within `installed()`, this thread's PyTorch has the device `cuda`.

Tensors stay in main memory, and their storage records its device. The rules are those of CUDA:

- An operation refuses tensors of different devices. Copies, indexes and CPU scalars are exempt.
- A GPU tensor has no NumPy array, and its address is invalid on the CPU. Its memory is not zero when it is new.
- A non-blocking copy between pinned memory and a GPU happens as late as possible: when its own stream runs another
  operation, or is synchronized. Until then, other streams and the CPU see the old values.
- An NCCL group takes only contiguous GPU tensors, of the GPU that it is bound to, and no two ranks may share a GPU. It
  sends Python objects through the thread's current GPU. Calls that differ between ranks fail, where NCCL would hang.
- A DTensor is on the device of its local shard, and its collectives need a backend for that device.
- Each GPU has its own random generator, which exists only after the process has first used a GPU.

`test_gpu_stand_in.py` shows that each rule refuses. Other threads are not covered.
"""

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import torch
import torch.distributed as dist
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves

CPU = torch.device("cpu")
GPU_COUNT = 8

_COPIES = ("copy_", "__setitem__")
# These take only indexes or a shape from their other tensors.
_MAY_MIX_DEVICES = (*_COPIES, "__getitem__", "expand_as", "view_as", "reshape_as", "_has_compatible_shallow_copy_type")
# These start no work on a GPU, so they do not make an earlier copy happen.
_LAUNCH_NOTHING = {
    *("__len__", "dim", "size", "stride", "numel", "element_size", "storage_offset", "untyped_storage"),
    *("is_contiguous", "is_conj", "is_neg", "is_set_to", "detach", "view", "as_strided", "__getitem__"),
}
_ALLOCATIONS = ("empty", "empty_like", "empty_strided", "new_empty")
_RANDOM = ("rand", "randn", "randint", "normal_", "uniform_")
_UNMAPPED_ADDRESSES = 1 << 62
_STALE_BYTE = 0xA5


@dataclasses.dataclass(frozen=True)
class _Memory:
    device: torch.device = CPU
    is_pinned: bool = False


def _storage_of(tensor: Any) -> Any:
    """Returns the storage that has the values, also of a wrapper such as a DTensor."""
    while hasattr(tensor, "__tensor_flatten__"):
        tensor = getattr(tensor, tensor.__tensor_flatten__()[0][0])
    return tensor.untyped_storage()


def _memory_of(tensor: torch.Tensor) -> _Memory:
    with torch._C.DisableTorchFunction():
        if tensor.is_meta:
            return _Memory(tensor.device)
        return getattr(_storage_of(tensor), "stand_in_memory", _Memory())


def _make_stale(tensor: torch.Tensor) -> None:
    """Fills new memory with bytes that no test expects, so that a read before the first write is noticed."""
    _storage_of(tensor).fill_(_STALE_BYTE)


def _place(tensor: torch.Tensor, memory: _Memory) -> torch.Tensor:
    # PyTorch keeps a storage's Python object for as long as the storage.
    _storage_of(tensor).stand_in_memory = memory
    return tensor


def _tensors_in(values: object) -> list[torch.Tensor]:
    return [value for value in tree_leaves(values) if isinstance(value, torch.Tensor)]


class _Stream:
    def __init__(self, device: torch.device) -> None:
        self.device = device
        # The target and the source of each copy that has not happened yet.
        self.copies: list[tuple[torch.Tensor, torch.Tensor]] = []

    def synchronize(self) -> None:
        with torch._C.DisableTorchFunction():
            for target, source in self.copies:
                target.copy_(source)
        self.copies.clear()


class _Gpus(TorchFunctionMode):
    """Intercepts each function of PyTorch, and implements those of `torch.cuda`."""

    def __init__(self) -> None:
        super().__init__()
        self._index = 0
        self._streams: list[_Stream] = []
        self._current_streams = {index: self.new_stream(index) for index in range(GPU_COUNT)}
        self.backends = "cpu:gloo"
        # Empty until a GPU is used.
        self.generators: list[torch.Generator] = []
        self._seed = 0

    def initialize(self) -> list[torch.Generator]:
        if not self.generators:
            self.generators += [torch.Generator().manual_seed(self._seed) for _ in range(GPU_COUNT)]
        return self.generators

    def manual_seed_all(self, seed: int) -> None:
        self._seed = seed
        for generator in self.generators:
            generator.manual_seed(seed)

    def set_rng_state_all(self, states: list[torch.Tensor]) -> None:
        for index, state in enumerate(states):
            self.initialize()[index].set_state(state)

    def check_backend(self, device: torch.device) -> None:
        if f"{device.type}:" not in self.backends:
            raise RuntimeError(f"No backend type associated with device type {device.type}")

    def resolve(self, device: Any = None) -> torch.device:
        """Returns the device with its index. The default is the current GPU."""
        if device is None or isinstance(device, int):
            return torch.device("cuda", self._index if device is None else device)
        device = torch.device(device)
        return self.resolve(device.index) if device.type == "cuda" else device

    def set_device(self, device: Any) -> None:
        if (device := self.resolve(device)).type != "cuda":
            raise ValueError(f"Expected a cuda device, but got: {device}")
        self.initialize()
        self._index = device.index

    @contextlib.contextmanager
    def device(self, device: Any) -> Iterator[None]:
        before = self._index
        self.set_device(device)
        try:
            yield
        finally:
            self._index = before

    def new_stream(self, device: Any = None) -> _Stream:
        self._streams.append(stream := _Stream(self.resolve(device)))
        return stream

    def current_stream(self, device: Any = None) -> _Stream:
        return self._current_streams[self.resolve(device).index]

    @contextlib.contextmanager
    def stream(self, stream: _Stream) -> Iterator[None]:
        with mock.patch.dict(self._current_streams, {stream.device.index: stream}):
            yield

    def synchronize(self, device: Any = None) -> None:
        for stream in self._streams:
            if stream.device == self.resolve(device):
                stream.synchronize()

    def __torch_function__(self, function: Any, _types: Any, arguments: Any = (), options: Any = None) -> Any:
        options = dict(options or {})
        name = function.__name__
        if name == "__get__":
            return self._attribute(function, arguments[0])
        if name == "device":
            return function(*arguments, **options)
        if name in ("to", "cpu", "cuda"):
            return self._move(name, *arguments, **options)
        if name == "pin_memory":
            return _place(arguments[0].clone(), _Memory(is_pinned=True))
        if name == "is_pinned":
            return _memory_of(arguments[0]).is_pinned
        if name == "copy_" and self._delay_copy(*arguments, **options):
            return arguments[0]
        return self._run(function, arguments, options)

    def _attribute(self, getter: Any, tensor: torch.Tensor) -> Any:
        match getattr(getter.__self__, "__name__", None):
            case "device":
                return _memory_of(tensor).device
            case "is_cpu":
                return _memory_of(tensor).device.type == "cpu"
            case "is_cuda":
                return _memory_of(tensor).device.type == "cuda"
        return getter(tensor)

    def _move(self, method: str, tensor: torch.Tensor, *arguments: Any, **options: Any) -> torch.Tensor:
        origin = _memory_of(tensor).device
        is_copy = options.pop("copy", False)
        if method == "to":
            # `to(other)` takes the device and dtype of another tensor.
            if arguments and isinstance(other := arguments[0], torch.Tensor):
                arguments = _memory_of(other).device, other.dtype, *arguments[1:]
            device, dtype, non_blocking, _ = torch._C._nn._parse_to(*arguments, **options)
        else:
            device = CPU if method == "cpu" else self.resolve(*arguments[:1] or [options.get("device")])
            dtype, non_blocking = None, options.get("non_blocking", False)
        device = self.resolve(device or origin)
        if "cuda" not in (origin.type, device.type) or device.type == "meta":
            return tensor.to(device, dtype, copy=is_copy)
        if device == origin and dtype in (None, tensor.dtype) and not is_copy:
            return tensor
        self.initialize()
        moved = torch.empty_like(tensor, dtype=dtype)
        _make_stale(moved)
        _place(moved, _Memory(device, is_pinned=non_blocking and device == CPU))
        return self.__torch_function__(torch.Tensor.copy_, (), (moved, tensor, non_blocking))

    def _delay_copy(self, target: torch.Tensor, source: Any, non_blocking: bool = False) -> bool:
        """Queues a copy that need not wait, and returns whether it is one."""
        sides = [_memory_of(tensor) for tensor in _tensors_in([target, source])]
        gpus = [side.device for side in sides if side.device.type == "cuda"]
        if not (non_blocking and gpus and any(side.is_pinned for side in sides)):
            return False
        self.current_stream(gpus[0]).copies.append((target, source))
        return True

    def _run(self, function: Any, arguments: Any, options: dict[str, Any]) -> Any:
        name = function.__name__
        inputs = _tensors_in((arguments, options))
        devices = [_memory_of(tensor).device for tensor in inputs]
        gpus = {device for device in devices if device.type == "cuda"}
        if gpus:
            if name == "data_ptr":
                return function(*arguments) + _UNMAPPED_ADDRESSES
            if name in ("numpy", "__array__"):
                raise TypeError(f"can't convert {devices[0]} device type tensor to numpy")
            binding = {device for device, tensor in zip(devices, inputs, strict=True) if device != CPU or tensor.dim()}
            if len(binding) > 1 and name not in _MAY_MIX_DEVICES:
                raise RuntimeError(f"Expected all tensors to be on the same device, but {name} got {devices}")
        for gpu in () if name in _LAUNCH_NOTHING else gpus:
            self.current_stream(gpu).synchronize()

        device = next((device for device in devices if device in gpus), CPU)
        if options.get("device") is not None:
            device = self.resolve(options["device"])
            options["device"] = CPU if device.type == "cuda" else device
        if device.type == "cuda":
            generator = self.initialize()[device.index]
            if name in _RANDOM and options.get("generator") is None:
                options["generator"] = generator
        if str(function).startswith("_c10d_functional.all_"):
            self.check_backend(device)
        memory = _Memory(device, is_pinned=options.pop("pin_memory", False))
        result = function(*arguments, **options)
        if memory.is_pinned or device.type == "cuda":
            for output in _tensors_in(result):
                if all(_storage_of(output) is not _storage_of(tensor) for tensor in inputs):
                    _place(output, memory)
                    if name in _ALLOCATIONS:
                        _make_stale(output)
        return result


class _Nccl:
    """Runs NCCL's collectives on Gloo. Every group of the process has the backends of the default one."""

    def __init__(self, gpus: _Gpus) -> None:
        self._gpus = gpus
        self._bound: torch.device | None = None
        self._init_process_group = dist.init_process_group
        self._all_gather_object = dist.all_gather_object

    def init_process_group(self, backend: str, device_id: torch.device | None = None, **options: Any) -> None:
        self._init_process_group("gloo", **options)
        self._gpus.backends = {"nccl": "cuda:nccl", "gloo": "cpu:gloo,cuda:gloo"}.get(backend, backend)
        self._bound = device_id
        if device_id:
            dist.distributed_c10d._get_default_group().bound_device_id = device_id

    def get_backend_config(self, _group: Any = None) -> str:
        return self._gpus.backends

    def with_tensor(self, collective: Any) -> Callable[..., Any]:
        def call(tensor: torch.Tensor, *arguments: Any, **options: Any) -> Any:
            if not tensor.is_contiguous():
                raise ValueError("Tensors must be contiguous")
            return self._run(collective, tensor.device, tensor.nbytes, (tensor, *arguments), options)

        return call

    def with_objects(self, collective: Any) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            device = CPU if "cpu:" in self._gpus.backends else self._gpus.resolve()
            return self._run(collective, device, 0, arguments, options)

        return call

    def _run(self, collective: Any, device: torch.device, size: int, arguments: Any, options: Any) -> Any:
        self._gpus.check_backend(device)
        is_nccl = f"{device.type}:nccl" in self._gpus.backends
        if is_nccl and self._bound not in (None, device):
            raise RuntimeError(f"Tensor found on device {device} but backend constrained to {self._bound}")
        if device != CPU:
            self._gpus.current_stream(device).synchronize()
        given = (value for value in (*arguments, *options.values()) if isinstance(value, dist.ProcessGroup))
        group = next(given, None)
        with torch._C.DisableTorchFunction():
            calls: list[Any] = [None] * dist.get_world_size(group)
            self._all_gather_object(calls, ((collective.__name__, device.type, size), device.index), group)
            if len({call for call, _ in calls}) > 1:
                raise RuntimeError(f"the ranks make different calls: {calls}")
            if is_nccl and len({index for _, index in calls}) < len(calls):
                raise RuntimeError(f"Duplicate GPU detected: {calls}")
            return collective(*arguments, **options)


@contextlib.contextmanager
def installed() -> Iterator[None]:
    gpus = _Gpus()
    nccl = _Nccl(gpus)
    cuda = mock.patch.multiple(
        torch.cuda,
        is_available=lambda: True,
        device_count=lambda: GPU_COUNT,
        current_device=lambda: gpus.resolve().index,
        set_device=gpus.set_device,
        device=gpus.device,
        Stream=gpus.new_stream,
        current_stream=gpus.current_stream,
        stream=gpus.stream,
        synchronize=gpus.synchronize,
        is_initialized=lambda: bool(gpus.generators),
        default_generators=gpus.generators,
        manual_seed_all=gpus.manual_seed_all,
        get_rng_state_all=lambda: [generator.get_state() for generator in gpus.initialize()],
        set_rng_state_all=gpus.set_rng_state_all,
    )
    collectives = mock.patch.multiple(
        dist,
        init_process_group=nccl.init_process_group,
        get_backend_config=nccl.get_backend_config,
        all_reduce=nccl.with_tensor(dist.all_reduce),
        broadcast=nccl.with_tensor(dist.broadcast),
        all_gather_object=nccl.with_objects(dist.all_gather_object),
        broadcast_object_list=nccl.with_objects(dist.broadcast_object_list),
    )
    with cuda, collectives, gpus:
        yield
