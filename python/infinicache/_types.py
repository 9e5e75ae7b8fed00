"""The records that the native module receives and returns."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class ObjectInfo:
    """The attributes of an object. Listings omit `content_type`, `metadata` and `is_flushed`."""

    path: str
    """`BUCKET/KEY`."""
    size: int
    etag: str
    modified: float
    """Seconds since the Unix epoch."""
    content_type: str | None
    metadata: dict[str, str]
    is_flushed: bool | None
    """In a write-back bucket, whether the origin has this version."""


@dataclass(frozen=True, slots=True)
class Page:
    """One page of a listing."""

    objects: list[ObjectInfo]
    prefixes: list[str]
    """Paths up to and including the delimiter, which stand for all objects below them."""
    next_token: str | None
    """The `token` for the next page, if there is one."""


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """The library's `DirectoryOptions`."""

    include: list[str]
    exclude: list[str]
    mirror_url: str | None = None
    hub_token: str | None = field(default=None, repr=False)
    hub_fallback: str | None = None
    has_bucket_fallback: bool = False
    delete: bool = False


@dataclass(frozen=True, slots=True)
class WriteOptions:
    """The options of `Client.put`."""

    if_absent: bool = False
    if_match: str | None = None
    content_type: str | None = None
    metadata: dict[str, str] | None = None
    write_through: bool = False
    unordered: bool = False

    def __post_init__(self) -> None:
        if self.if_absent and self.if_match is not None:
            raise ValueError("if_absent and if_match exclude each other")
