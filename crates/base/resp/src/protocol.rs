//! RESP versions.

/// The RESP version of a connection's replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, the default for new connections.
    #[default]
    Resp2 = 2,
    /// RESP3, requested with `HELLO 3`.
    Resp3 = 3,
}
