"""Loads and saves models of Hugging Face's transformers, and keeps the checkpoints of its `Trainer`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

import torch.distributed as dist
import transformers

from . import _adapters, _folder, _pretrained_saver
from ._base import strip_scheme
from ._client import Client, or_default
from ._group import Group
from ._lazy_directory import LazyDirectory
from ._load_log import logged_load
from ._model import agree
from ._pretrained_loader import Load, is_model_class, with_usual_name
from ._settings import is_hub_url
from ._snapshot import Snapshots
from ._source import retry_if_replaced
from ._steps import Steps, check_keep
from ._trainer_run import TrainerRun

__all__ = ["CheckpointCallback", "from_pretrained", "save_pretrained"]


def from_pretrained(
    path: str,
    model_class: Any = None,
    *,
    variant: str | None = None,
    group: dist.ProcessGroup | None = None,
    client: Client | None = None,
    **options: Any,
) -> tuple[Any, Any]:
    """Returns what `model_class.from_pretrained` returns for a local copy of `path`, and the tokenizer or None.

    `path` is `hf://OWNER/NAME[@REVISION][/PATH]` or a directory in a bucket. Only the files that transformers opens
    are fetched, and they are kept in memory. `model_class` defaults to the architecture that the configuration names.
    `variant` and `options`, such as `dtype` or `trust_remote_code`, go to that method.

    All ranks of `group` must make the call. They get the same version, and those on one host share one copy.
    """
    if model_class is not None and not hasattr(model_class, "from_pretrained"):
        raise TypeError(f"expected a class with from_pretrained, such as AutoModel, not {model_class!r}")
    client = or_default(client)
    for name in "revision", "subfolder", "token":
        if options.get(name) is None:
            options.pop(name, None)
    if variant is not None:
        options["variant"] = variant
    if is_hub_url(path):
        path = _at_revision(path, options.pop("revision", None))
        client = client._with_hub_token(options.get("token"))
    elif "revision" in options:
        raise TypeError(f"{path}: a bucket has no revisions; only hf://OWNER/NAME@REVISION does")
    else:
        path = strip_scheme(path)

    def load() -> tuple[Any, Any]:
        snapshot = snapshots.take()
        if model_class is None or is_model_class(model_class):
            snapshot = with_usual_name(
                snapshot if options.get("subfolder") else _adapters.with_base(snapshot, ranks), options
            )
        directory = LazyDirectory(snapshot, ranks)
        try:
            return Load(snapshot, directory, options).run(model_class)
        except BaseException:
            # A traceback would keep the weights in memory.
            directory.memory.close()
            raise

    with logged_load(path), Group(group) as ranks:
        snapshots = Snapshots(client, path, ranks, variant)
        return retry_if_replaced(load)


def _at_revision(url: str, revision: str | None) -> str:
    if revision is None:
        return url
    if "@" in url:
        raise TypeError(f"{url} already names its revision")
    return re.sub("(?i)^hf://[^/]+(/[^/]+)?", lambda match: f"{match[0]}@{quote(revision, safe='')}", url)


def save_pretrained(
    path: str,
    model: Any,
    tokenizer: Any = None,
    *,
    keep: int | None = None,
    group: dist.ProcessGroup | None = None,
    client: Client | None = None,
    **options: Any,
) -> None:
    """Stores what the `save_pretrained` of `model` and of `tokenizer`, which may be a processor, would write.

    They write to a temporary directory, and `options` go to the model's. Only a model with `DTensor`s, as after
    `fully_shard`, is written directly by all ranks of `group`. See `safetensors.save` for `keep`.

    Earlier weights of the same variant are deleted. As in a local directory, all other files stay.
    """
    with Group(group) as ranks:
        directory = agree(strip_scheme(path), None, ranks)
        _pretrained_saver.save(or_default(client), directory, model, tokenizer, keep, ranks, options)


class CheckpointCallback(transformers.TrainerCallback):
    """Copies each checkpoint of a `Trainer` to `path/STEP`, and the newest one back when a `Trainer` is created.

    `checkpoint` is the local directory of the newest, or None if there is none: pass that as `resume_from_checkpoint`.
    The last `keep` checkpoints remain, by default `save_total_limit`, and also the best one.
    """

    def __init__(self, path: str, *, keep: int | None = None, client: Client | None = None) -> None:
        check_keep(keep)
        self.checkpoint: str | None = None
        self._keep = keep
        self._steps = Steps(or_default(client), strip_scheme(path).rstrip("/"), _folder.LAYOUT)
        self._run: TrainerRun | None = None

    def on_init_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if "://" in str(args.output_dir):
            raise ValueError(f"output_dir must be a local directory, not {args.output_dir}")
        self.checkpoint = None
        run = TrainerRun(self._steps, Path(args.output_dir), self._keep or max(args.save_total_limit or 0, 0))
        with _world() as ranks:
            if (step := run.start(ranks)) is not None:
                self.checkpoint = str(run.folder(step))
        self._run = run

    def on_train_begin(self, args: Any, state: Any, control: Any, model: Any = None, **_: Any) -> None:
        # Each of these would train from the start, and overwrite the run's checkpoints.
        if not self._run:
            raise ValueError("pass the CheckpointCallback to Trainer(callbacks=...), not to add_callback")
        if state.is_hyper_param_search and args.save_strategy != "no":
            raise ValueError(
                f"the trials of a hyperparameter search cannot share {self._steps.directory}: "
                'set save_strategy="no", or search without the CheckpointCallback'
            )
        _adapters.expose_resized_base(model, self._steps.client)
        self._follow()
        with _world() as ranks:
            if self._run.look(ranks) is not None and not state.global_step:
                raise ValueError(
                    f"{self._steps.directory} has checkpoints: pass resume_from_checkpoint=callback.checkpoint to the "
                    "train of a new Trainer, or use another path and output_dir"
                )

    # A save after SIGTERM, or by another callback, comes without `on_save`. So the other events look for it.

    def on_step_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Ranks notice a signal at different points of a step, and are in step only at its end.
        if control.should_training_stop and _world().size == 1:
            self.on_step_end(args, state, control)

    on_pre_optimizer_step = on_step_begin

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # A save has the number of the last finished step. A run may have thousands of others.
        self._follow([state.global_step - 1, state.global_step])

    on_epoch_end = on_step_end

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._follow()

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._follow([state.global_step], state.global_step)

    def _follow(self, steps: list[int] | None = None, saved: int | None = None) -> None:
        if self._run and (step := self._run.follow(_world(), steps, saved)) is not None:
            self.checkpoint = str(self._run.folder(step))


def _world() -> Group:
    return Group(dist.group.WORLD if dist.is_initialized() else None)
