//! Redis parameters for data types that the cache does not support.

use std::sync::atomic::AtomicI64;

/// The sizes at which Redis switches the encoding of lists and other collections. They have no
/// effect here, and are stored only so that generic Redis setup scripts work.
#[derive(Debug)]
pub(crate) struct EncodingBounds([(&'static str, AtomicI64); 10]);

impl EncodingBounds {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, &AtomicI64)> {
        self.0.iter().map(|(name, bound)| (*name, bound))
    }
}

impl Default for EncodingBounds {
    fn default() -> Self {
        let bounds = [
            ("hash-max-listpack-entries", 512),
            ("hash-max-listpack-value", 64),
            ("list-compress-depth", 0),
            ("list-max-listpack-size", -2),
            ("set-max-intset-entries", 512),
            ("set-max-listpack-entries", 128),
            ("set-max-listpack-value", 64),
            ("stream-node-max-entries", 100),
            ("zset-max-listpack-entries", 128),
            ("zset-max-listpack-value", 64),
        ];
        Self(bounds.map(|(name, bound)| (name, AtomicI64::new(bound))))
    }
}
