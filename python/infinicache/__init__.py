"""A client for the buckets of an infinicache, which exchanges bytes directly with its nodes.

The modules `fsspec`, `safetensors`, `checkpoint` and `transformers` need other packages: import them separately.
"""

from ._async_client import AsyncClient
from ._client import Client
from ._directory import Directory, fetch_directory
from ._native import VERSION as __version__
from ._types import ObjectInfo, Page

__all__ = ["AsyncClient", "Client", "Directory", "ObjectInfo", "Page", "__version__", "fetch_directory"]
