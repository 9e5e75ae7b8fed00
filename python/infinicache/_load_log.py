"""Logs one line for each load: its size, time and sources, and what it mostly waited for."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator

from ._native import Measurement

_logger = logging.getLogger("infinicache")


@contextlib.contextmanager
def logged_load(name: object, logger: logging.Logger = _logger) -> Iterator[None]:
    """Logs the reads of this process during the block at the level INFO, unless it fails."""
    measurement = Measurement() if logger.isEnabledFor(logging.INFO) else None
    yield
    if measurement and (summary := measurement.summary()):
        logger.info("Loaded %r: %s", str(name), summary)
