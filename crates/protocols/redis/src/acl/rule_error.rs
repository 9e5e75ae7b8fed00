//! Why a rule is not one.

/// Why a rule is not one. The texts are those of Redis, where it has such
/// a rule.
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
    NotAHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "A prefix is at most 128 printable ASCII characters, and none of these: space * ? [ ] ^ \\ , \
         = \" '"
    )]
    NotAPrefix,
    #[error(
        "A quota is a number of bytes such as 4096, 512MiB, 1.5Gi or 1G (units: K, M, G, T, P for \
         powers of 1000; KiB, MiB, GiB, TiB, PiB for powers of 1024)"
    )]
    NotAQuota,
    #[error("A quota is for a user with a prefix")]
    QuotaAlone,
    #[error("One prefix may not begin with another: its tenant could name what the other has")]
    Overlaps,
    #[error("There are too many prefixes")]
    TooManyTenants,
    #[error("The user 'default' has no prefix: a client is that user before it authenticates")]
    DefaultTenant,
}
