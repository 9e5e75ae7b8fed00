//! Tells a client where the bytes of a response come from.

use http::{HeaderMap, HeaderName, HeaderValue};
use infinicache_wire::{
    Version,
    read_sources::{FETCHED_HEADER, ReadSource, SOURCE_HEADER, SourceBytes},
};

/// Where the first bytes of a response came from. The headers are sent before the rest is known.
#[derive(Clone, Copy, Debug)]
pub struct Provenance {
    source: ReadSource,
    /// The version of their page, if they are cached bytes of an origin's object.
    page: Option<Version>,
}

impl Provenance {
    /// Describes the `first` bytes. `page` is the version of their page, if they are an origin's and were cached.
    pub fn new(first: &SourceBytes, page: Option<Version>) -> Self {
        let mut sources = ReadSource::ALL.into_iter();
        let source = sources.rfind(|source| first[*source] > 0);
        Self {
            source: source.unwrap_or(ReadSource::Memory),
            page,
        }
    }

    /// Adds the headers to those of a response.
    pub fn add_to(self, headers: &mut HeaderMap) {
        let source = const { HeaderName::from_static(SOURCE_HEADER) };
        headers.insert(source, HeaderValue::from_static(self.source.name()));
        if let Some(page) = self.page {
            let fetched = const { HeaderName::from_static(FETCHED_HEADER) };
            headers.insert(fetched, page.counter.into());
        }
    }
}
