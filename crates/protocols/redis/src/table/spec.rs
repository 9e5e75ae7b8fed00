//! The types that make up a row of the [command table](super).

use bytes::Bytes;
use infinicache_cache::ClearScope;

use super::{
    category::{self, Categories},
    key_flags::KeyUse,
};
use crate::arguments::{Since, TimeUnit, integer};

/// The description of a command, with the fields of `COMMAND INFO` and `COMMAND DOCS`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    /// The lowercase name, such as `get` or `client|id`.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub(crate) arity: i64,
    /// The Redis command flags, such as `readonly`.
    pub(crate) flags: &'static [&'static str],
    /// The positions of the keys among the arguments.
    pub(crate) keys: KeyPositions,
    /// The way the command accesses its keys.
    pub(crate) key_use: KeyUse,
    /// The ACL categories that do not follow from the flags. See [`Self::acl_categories`].
    pub(super) categories: Categories,
    /// The documentation group, such as `string`, `generic`, `connection` or `server`.
    pub(crate) group: &'static str,
    /// The Redis version that introduced the command. Empty for infinicache's own commands.
    pub(crate) since: &'static str,
    /// The handler to run.
    pub(crate) verb: Verb,
    /// The arguments, in the notation that [`syntax`](super::syntax) parses.
    pub(crate) syntax: &'static str,
    /// A one-line description for users.
    pub(crate) summary: &'static str,
}

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyPositions {
    /// The index of the first key, or 0 if there are no keys.
    pub(crate) first: i64,
    /// The index of the last key. A negative one counts from the end, and 0 means that the argument
    /// before the first key gives the number of keys.
    pub(crate) last: i64,
    /// The distance between keys.
    pub(crate) step: i64,
}

/// The handler of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// A command that only accesses keys and values.
    Values(ValueVerb),
    Acl,
    Auth,
    Client,
    Cluster,
    Commands,
    Config,
    Echo,
    Eval(EvalForm),
    /// `IC.FRONT`: from now on, the connection carries a client's commands forwarded by a front.
    Front,
    Function,
    Hello,
    Info,
    LastSave,
    Latency,
    Memory,
    Monitor,
    Ping,
    PubSub(PubSubVerb),
    Quit,
    /// A command that replies `OK` and does nothing.
    Accept,
    /// A command that always fails with this error.
    Refused(&'static str),
    /// `IC.REFUSE`: fails with the error that a front passes as the argument.
    Refuse,
    Reset,
    Role,
    Script,
    Select,
    SlowLog,
    /// A smart client command. The flag is true if it accesses the keyspace.
    Smart(bool),
    Time,
    Transaction(TransactionVerb),
    Wait,
}

/// The variant of `EVAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EvalForm {
    /// True if the argument is the SHA-1 of a cached script instead of the script's text.
    pub(crate) is_by_digest: bool,
    /// True if the script must not write.
    pub(crate) is_read_only: bool,
}

/// A transaction command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionVerb {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
}

/// A command on keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueVerb {
    Append,
    BitCount,
    BitField,
    BitFieldReadOnly,
    BitOp,
    BitPos,
    Copy,
    DbSize,
    Del,
    DelEx,
    DelIfEq,
    Digest,
    Dump,
    Exists,
    Expire(TimeUnit, Since),
    ExpireTime(TimeUnit),
    Flush(ClearScope),
    Get,
    GetBit,
    GetDel,
    GetEx,
    GetRange,
    /// `IC.READ`, which streams its reply like `GETRANGE`.
    ReadVersion,
    Add(Increment),
    AddFloat,
    AllKeys,
    Lcs,
    MGet,
    MSet(MSetForm),
    Move,
    Object,
    Persist,
    RandomKey,
    Rename(Overwrite),
    Restore,
    Scan,
    Set(SetForm),
    SetBit,
    SetRange,
    StrLen,
    Touch,
    Ttl(TimeUnit),
    Type,
}

/// A Pub/Sub command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PubSubVerb {
    /// `PUBSUB` and its subcommands.
    Introspect,
    Publish,
    ShardPublish,
    Subscribe(Topic),
    Unsubscribe(Topic),
}

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Channel,
    Pattern,
    ShardChannel,
}

impl Topic {
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];

    /// Returns the name of the command that subscribes to it.
    pub(crate) fn subscribe_command(self) -> &'static str {
        ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"][self as usize]
    }
}

/// The variant of `INCR`: by one or by an argument, up or down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Increment {
    Up,
    Down,
    UpBy,
    DownBy,
}

/// The policy of a rename for a destination key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrite {
    Always,
    Never,
}

/// The variant of `SET`. Each is documented with its arguments and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetForm {
    /// `key value [option ...]`: `OK`, null, or the old value.
    Options,
    /// `key time value`: `OK`.
    Timed(TimeUnit),
    /// `key value`: 1, or 0 if the key exists.
    IfAbsent,
    /// `key value`: the old value.
    GetBefore,
}

/// The variant of `MSET`. Each is documented with its arguments and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MSetForm {
    /// `key value ...`: `OK`.
    Always,
    /// `key value ...`: 1, or 0 if any key exists.
    IfAbsent,
    /// `numkeys key value ... [option ...]`: 1, or 0 if the `NX` or `XX` condition fails.
    Options,
}

impl Verb {
    /// Returns whether the slow log may record the command. False if it can contain a password.
    pub(crate) fn is_logged(self) -> bool {
        !matches!(self, Self::Acl | Self::Auth | Self::Hello)
    }
}

impl Spec {
    /// Returns whether the command runs immediately inside `MULTI` instead of being queued.
    pub(crate) fn bypasses_queue(&self) -> bool {
        let Verb::Transaction(verb) = self.verb else {
            return matches!(self.verb, Verb::Quit | Verb::Reset);
        };
        verb != TransactionVerb::Unwatch
    }

    /// Returns whether the reply depends on the keyspace.
    pub(crate) fn needs_values(&self) -> bool {
        matches!(self.verb, Verb::Values(_) | Verb::Smart(true))
    }

    /// Returns whether the command has the `write` flag.
    pub(crate) fn writes(&self) -> bool {
        self.flags.contains(&"write")
    }

    /// Returns whether a script may call the command. Redis flags each subcommand separately; here
    /// the parent command decides.
    pub(crate) fn is_allowed_in_scripts(&self) -> bool {
        use Verb::{Client, Config, Function, Latency, Script};
        let is_refused = matches!(self.verb, Client | Config | Function | Latency | Script);
        !is_refused && !self.flags.contains(&"noscript")
    }

    /// Returns the key positions that `COMMAND INFO` reports: none if they depend on the arguments.
    pub(crate) fn reported_keys(&self) -> KeyPositions {
        match self.verb {
            Verb::Memory | Verb::Values(ValueVerb::Object) if self.is_container() => {
                KeyPositions::new(0, 0, 0)
            }
            _ if self.keys.are_counted() => KeyPositions::new(0, 0, 0),
            _ => self.keys,
        }
    }

    /// Returns whether the command can have effects that other clients see.
    pub(crate) fn has_visible_effects(&self) -> bool {
        match self.verb {
            Verb::PubSub(verb) => matches!(verb, PubSubVerb::Publish | PubSubVerb::ShardPublish),
            Verb::Eval(form) => !form.is_read_only,
            Verb::Smart(uses_keyspace) => uses_keyspace,
            _ => self.writes(),
        }
    }

    /// Returns whether the command only groups subcommands. Not valid for a subcommand's own row.
    pub(crate) fn is_container(&self) -> bool {
        self.flags.is_empty()
    }

    /// Returns all its ACL categories, including those that follow from its flags.
    pub(crate) fn acl_categories(&self) -> Categories {
        let has = |flag| self.flags.contains(&flag);
        let mut categories = self.categories;
        // As in Redis, read-only scripts are not in `@read`.
        if has("readonly") && categories & category::SCRIPTING == 0 {
            categories |= category::READ;
        }
        if has("write") {
            categories |= category::WRITE;
        }
        if has("fast") {
            categories | category::FAST
        } else {
            categories | category::SLOW
        }
    }

    /// Returns the names of its ACL categories, without `@`, in the order that Redis lists them.
    pub(crate) fn category_names(&self) -> impl Iterator<Item = &'static str> {
        category::names(self.acl_categories())
    }
}

impl KeyPositions {
    pub(crate) const fn new(first: i64, last: i64, step: i64) -> Self {
        Self { first, last, step }
    }

    /// Returns whether the argument at `index` is a key, in a call with `count` arguments.
    pub(crate) fn is_key(self, index: usize, count: usize) -> bool {
        let Self { first, last, step } = self;
        let (index, count) = (index as i64, count as i64);
        let last = if last < 0 { count + last } else { last };
        first > 0 && (first..=last).contains(&index) && (index - first) % step.max(1) == 0
    }

    /// Returns whether a `numkeys` argument gives the number of keys.
    pub(crate) fn are_counted(self) -> bool {
        self.first > 0 && self.last == 0
    }

    /// Returns the keys in `args`.
    pub(crate) fn among(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let Self { first, last, step } = self;
        let count = args.len() as i64;
        let last = match last {
            ..0 => count + last,
            0 if self.are_counted() => first + (Self::key_count(args, first - 1) - 1) * step,
            _ => last,
        };
        let first = usize::try_from(first).unwrap_or(0);
        let end = usize::try_from(last + 1).unwrap_or(0).min(args.len());
        let keys = if first == 0 {
            &[][..]
        } else {
            args.get(first..end).unwrap_or_default()
        };
        keys.iter()
            .step_by(usize::try_from(step).unwrap_or(1).max(1))
    }

    /// Parses the `numkeys` argument at index `at`. Returns 0 if it is missing or invalid.
    fn key_count(args: &[Bytes], at: i64) -> i64 {
        let count = args.get(at as usize).and_then(|arg| integer(arg).ok());
        count
            .filter(|&it| (0..=args.len() as i64).contains(&it))
            .unwrap_or(0)
    }
}

/// Looks up a command by its case-insensitive name.
pub(crate) fn find<'a>(commands: &'a [Spec], name: &[u8]) -> Option<&'a Spec> {
    let mut commands = commands.iter();
    commands.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns whether `count` arguments satisfy `arity`.
pub(crate) fn arity_allows(arity: i64, count: usize) -> bool {
    match usize::try_from(arity) {
        Ok(exactly) => count == exactly,
        Err(_) => count as u64 >= arity.unsigned_abs(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arity_is_exact_or_a_minimum() {
        assert!(arity_allows(2, 2) && !arity_allows(2, 1) && !arity_allows(2, 3));
        assert!(arity_allows(-2, 2) && !arity_allows(-2, 1) && arity_allows(-2, 3));
    }

    #[test]
    fn finds_keys_by_position() {
        let args: Vec<Bytes> = ["MSET", "a", "1", "b", "2"].map(Bytes::from).into();
        let among = |first, last, step| -> Vec<&Bytes> {
            KeyPositions::new(first, last, step).among(&args).collect()
        };
        assert_eq!(among(1, -1, 2), ["a", "b"]);
        assert_eq!(among(1, 1, 1), ["a"]);
        assert_eq!(among(1, 2, 1), ["a", "1"]);
        assert!(among(0, 0, 0).is_empty() && among(5, 5, 1).is_empty());
        let places = |keys: KeyPositions| -> Vec<usize> {
            (0..args.len())
                .filter(|&place| keys.is_key(place, args.len()))
                .collect()
        };
        assert_eq!(places(KeyPositions::new(1, -1, 2)), [1, 3]);
        assert_eq!(places(KeyPositions::new(1, 2, 1)), [1, 2]);
        assert!(places(KeyPositions::new(0, 0, 0)).is_empty());
        assert_eq!(among(3, 0, 1), ["b"]);
        assert!(among(2, 0, 1).is_empty(), "`a` is not a number");
    }
}
