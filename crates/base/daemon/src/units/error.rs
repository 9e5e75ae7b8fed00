//! Errors that list the accepted forms.

/// An invalid size, duration or date. The message lists the accepted forms; the caller adds the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseUnitError {
    /// The text is not a size.
    #[error(
        "expected a size such as 4096, 512MiB, 1.5Gi or 1G (units: K, M, G, T, P for powers of 1000; \
         KiB, MiB, GiB, TiB, PiB for powers of 1024)"
    )]
    Size,
    /// The text is not a duration.
    #[error("expected a duration such as 500ms, 90s, 1h30m or 7d (units: ms, s, m, h, d, w)")]
    Duration,
    /// The text is not a date.
    #[error(
        "expected a date and time with a UTC offset, such as 2027-01-31T12:00:00Z or \
         2027-01-31T14:00:00+02:00"
    )]
    Date,
    /// The size does not fit in 64 bits.
    #[error("too large: the limit is 2^64 - 1 bytes")]
    TooLarge,
    /// The duration exceeds 100 years.
    #[error("too large: the limit is 100 years")]
    TooLong,
    /// The duration is not a whole number of milliseconds.
    #[error("too precise: the smallest unit is 1ms")]
    TooPrecise,
}
