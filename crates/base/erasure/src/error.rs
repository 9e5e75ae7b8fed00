//! Errors for invalid codes and chunk sets.

/// Maximum number of chunks in a code, so that the count fits in a byte. The field allows 256.
pub(crate) const WIDTH_MAX: usize = 255;

/// An error for an invalid code or an impossible reconstruction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodeError {
    /// The code has no data chunk.
    #[error("a code needs at least 1 data chunk")]
    NoData,

    /// The code has more than 255 chunks.
    #[error("{data} data and {parity} parity chunks exceed the limit of {WIDTH_MAX} in total")]
    TooWide {
        /// The requested number of data chunks.
        data: usize,
        /// The requested number of parity chunks.
        parity: usize,
    },

    /// The text is not of the form `k+p`.
    #[error("invalid code {text:?}: expected DATA+PARITY, such as \"10+2\"")]
    Malformed {
        /// The invalid text.
        text: String,
    },

    /// Fewer than `k` chunks are available.
    #[error("only {have} chunks are available, but {needed} are needed")]
    TooFewChunks {
        /// Number of available chunks.
        have: usize,
        /// Number of data chunks in the code.
        needed: usize,
    },

    /// A chunk index is out of range.
    #[error("chunk index {chunk} is out of range for a code with {width} chunks")]
    NoSuchChunk {
        /// The index.
        chunk: usize,
        /// Number of chunks in the code.
        width: usize,
    },

    /// A chunk is listed twice, or as both available and missing.
    #[error("chunk {chunk} is listed more than once")]
    Duplicate {
        /// The index.
        chunk: usize,
    },
}
