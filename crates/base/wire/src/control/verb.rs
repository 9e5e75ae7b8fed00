//! The names and arities of the `IC.*` commands.

macro_rules! verbs {
    ($($variant:ident $name:literal $arity:literal,)*) => {
        /// The name of a [`ControlCommand`](super::ControlCommand), without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Verb {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
        }

        impl Verb {
            /// All commands.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Returns the command name.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the number of arguments, including the name. A negative arity is a minimum.
            pub const fn arity(self) -> i64 {
                match self {
                    $(Self::$variant => $arity,)*
                }
            }
        }
    };
}

verbs! {
    Nodes "IC.NODES" 1,
    Open "IC.OPEN" -3,
    Reserve "IC.RESERVE" 3,
    Replace "IC.REPLACE" -3,
    Commit "IC.COMMIT" -3,
    Compose "IC.COMPOSE" -5,
    Abort "IC.ABORT" 2,
    Locate "IC.LOCATE" -2,
    Lease "IC.LEASE" 2,
    Page "IC.PAGE" 3,
    Fetch "IC.FETCH" 3,
    Revalidate "IC.REVALIDATE" 2,
    List "IC.LIST" 2,
    Keys "IC.KEYS" -3,
    Select "IC.SELECT" 2,
    Delete "IC.DELETE" 3,
    Release "IC.RELEASE" 2,
    Link "IC.LINK" 1,
    Backlog "IC.BACKLOG" 3,
    Transfer "IC.TRANSFER" 2,
    Warm "IC.WARM" 3,
    Cached "IC.CACHED" 3,
    Evict "IC.EVICT" 3,
    Ticket "IC.TICKET" 3,
}

impl Verb {
    /// Looks up a command by name, ignoring case.
    pub(super) fn named(name: &[u8]) -> Option<Self> {
        let is = |verb: &Self| name.eq_ignore_ascii_case(verb.name().as_bytes());
        Self::ALL.into_iter().find(is)
    }
}
