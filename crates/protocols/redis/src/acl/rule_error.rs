//! The errors for invalid ACL rules.

/// The reason that a rule is invalid. For rules that Redis has too, the messages are Redis's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    InvalidHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "A prefix must have at most 128 printable ASCII characters, and must not contain a space \
         or any of * ? [ ] ^ \\ , = \" '"
    )]
    InvalidPrefix,
    #[error(
        "A quota must be a number of bytes such as 4096, 512MiB, 1.5Gi or 1G (units: K, M, G, T, \
         P for powers of 1000; KiB, MiB, GiB, TiB, PiB for powers of 1024)"
    )]
    InvalidQuota,
    #[error("A quota requires a prefix: add a prefix= rule")]
    QuotaWithoutPrefix,
    #[error(
        "A prefix must not start with another prefix: one tenant could access the other's keys"
    )]
    Overlaps,
    #[error("Too many tenants: at most 1000 different prefixes are allowed")]
    TooManyTenants,
    #[error("The user 'default' cannot have a prefix: unauthenticated clients run as that user")]
    DefaultTenant,
}
