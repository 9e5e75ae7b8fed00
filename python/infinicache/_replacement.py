"""Looks up what a save replaces, and checks afterwards that a load takes the saved weights."""

from __future__ import annotations

import errno
import warnings
from collections.abc import Collection

from ._background import Lookup
from ._client import Client
from ._model_files import choose
from ._native import MANIFEST, EarlierSave, FolderSave


class Replacement:
    """The save of the files `names` over whatever `directory` has. Only one rank needs it."""

    def __init__(self, client: Client, directory: str, names: Collection[str], keeps_files: bool) -> None:
        """Starts the lookup. With `keeps_files`, the files of the earlier save become part of this one."""
        self._client = client
        self._directory = directory
        self._names = names
        self._lookup = Lookup(lambda: client._connection.earlier_save(directory, list(names), keeps_files).wait())
        self._keeps_files = keeps_files
        # None until the lookup has succeeded.
        self._found: EarlierSave | None = None

    def earlier(self, *, warns: bool = True) -> EarlierSave:
        """Waits for the lookup. If that fails, the save must go on, because the origin may be down."""
        try:
            self._found = self._lookup.result()
            return self._found
        except OSError as error:
            if warns:
                text = f"the weights of an earlier model in {self._directory} may remain: {error}"
                warnings.warn(text, stacklevel=6)
            return EarlierSave.unknown(self._keeps_files, self._cached_manifest() if warns else None)

    def _cached_manifest(self) -> bytes | None:
        """Returns the directory's manifest, which the cache can serve without a listing."""
        try:
            return Lookup(lambda: self._client.get(f"{self._directory}/{MANIFEST}")).result()
        except OSError:
            return None

    def check(self, variant: str | None = None) -> None:
        """Asks the loader what it takes now. Raises FileExistsError if a setting leads it to other weights.

        Warns of weights that stay beside the saved ones, because they may be another model that is still needed.
        """
        if self._found is None:
            return
        problem = None
        if rivals := self._found.rivals():
            problem = f"a loader may take {', '.join(map(repr, rivals[:10]))} instead of the saved weights, or use both"
        entry_points = (name for name in self._names if FolderSave.is_stored_last(name))
        saved = {f"{self._directory}/{name}" for name in entry_points if ".safetensors" in name and "/" not in name}
        try:
            # The loader knows no other format.
            chosen = Lookup(lambda: choose(self._client, self._directory, variant)).result().path if saved else None
        except FileNotFoundError as error:
            # Without any model, the cache has evicted this one already, which no save can rule out.
            chosen = error.filename if error.filename != self._directory else None
        except ValueError as error:
            chosen = None
            problem = problem or f"a load of it fails: {error}"
        except OSError as error:
            chosen = None
            problem = problem or f"cannot check that a load takes the saved weights: {error}"
        if chosen and chosen not in saved:
            advice = "remove transformers_weights from config.json, or else delete that file"
            text = f"the weights are stored, but a load looks for {chosen}: {advice}"
            raise FileExistsError(errno.EEXIST, text, self._directory)
        if problem:
            warnings.warn(f"saved {self._directory}, but {problem}", stacklevel=6)
