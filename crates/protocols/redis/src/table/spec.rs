//! What is known of a command: its row in the [table](super).

use bytes::Bytes;

use infinicache_cache::ClearScope;

use crate::arguments::{Since, TimeUnit, integer};

/// What is known of a command. The fields are those of `COMMAND INFO` and `COMMAND DOCS`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    /// In lower case.
    pub(crate) name: &'static str,
    /// How many arguments it has, its name included; if negative, at least how many.
    pub(crate) arity: i64,
    /// What Redis tells clients about it.
    pub(crate) flags: &'static [&'static str],
    /// Where its keys are.
    pub(crate) keys: KeyPlaces,
    /// Its categories in access lists, besides those that follow from its flags.
    pub(crate) categories: &'static [&'static str],
    /// The chapter it is in: `string`, `generic`, `connection`, `server`.
    pub(crate) group: &'static str,
    /// The version of Redis that has had it first.
    pub(crate) since: &'static str,
    /// What to run.
    pub(crate) verb: Verb,
    /// Its arguments, as people write them.
    pub(crate) syntax: &'static str,
    /// What it does, in a phrase.
    pub(crate) summary: &'static str,
}

/// The first and the last key among the arguments, and the step between keys; a last one that is
/// negative counts from the end. If it is 0, the argument before the first key tells how many there
/// are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyPlaces(pub(crate) i64, pub(crate) i64, pub(crate) i64);

/// What is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// A command that needs nothing but the store.
    Values(ValueVerb),
    Acl,
    Auth,
    Client,
    Cluster,
    Commands,
    Config,
    Echo,
    Eval(EvalForm),
    /// A front speaks for a client from now on.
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
    /// It is accepted, and changes nothing.
    Accept,
    /// It is never done, for this reason.
    Refused(&'static str),
    /// It is never done, for the reason that a front gives.
    Refuse,
    Reset,
    Role,
    Script,
    Select,
    SlowLog,
    /// Whether it asks what values there are.
    Smart(bool),
    Time,
    Transaction(TransactionVerb),
    Wait,
}

/// How a script is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EvalForm {
    /// By the digest of its text, which is known, or by the text.
    pub(crate) is_by_digest: bool,
    /// Whether it may change nothing.
    pub(crate) is_read_only: bool,
}

/// What begins, ends and guards a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionVerb {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
}

/// What is run on the store.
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

/// What is done with channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PubSubVerb {
    Ask,
    Publish,
    ShardPublish,
    Subscribe(Topic),
    Unsubscribe(Topic),
}

/// What a client subscribes to.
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

/// By how much a number changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Increment {
    Up,
    Down,
    UpBy,
    DownBy,
}

/// Whether a value may take the place of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrite {
    Always,
    Never,
}

/// Commands that set a value, by how they are written and answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetForm {
    /// `key value [option ...]`: `OK`, null, or the value before.
    Options,
    /// `key time value`: `OK`.
    Timed(TimeUnit),
    /// `key value`: 1, or 0 if there was one.
    IfAbsent,
    /// `key value`: the value before.
    GetBefore,
}

/// Commands that set several values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MSetForm {
    /// `key value ...`: `OK`.
    Always,
    /// `key value ...`: 1, or 0 if there was one.
    IfAbsent,
    /// `numkeys key value ... [option ...]`: 1, or 0 if an option does not hold.
    Options,
}

impl Verb {
    /// Whether the slow log may have it: not if it may carry a password.
    pub(crate) fn is_logged(self) -> bool {
        !matches!(self, Self::Acl | Self::Auth | Self::Hello)
    }
}

impl Spec {
    /// Whether the answer depends on what values there are.
    pub(crate) fn needs_values(&self) -> bool {
        matches!(self.verb, Verb::Values(_) | Verb::Smart(true))
    }

    /// Whether it may change a value.
    pub(crate) fn writes(&self) -> bool {
        self.flags.contains(&"write")
    }

    /// Whether a script may call it. Of those with subcommands Redis says so of each.
    pub(crate) fn is_for_scripts(&self) -> bool {
        use Verb::{Client, Config, Function, Latency, Script};
        let is_refused = matches!(self.verb, Client | Config | Function | Latency | Script);
        !is_refused && !self.flags.contains(&"noscript")
    }

    /// The places of its keys as the proxy reports them: none, if it takes the arguments to know them.
    pub(crate) fn known_keys(&self) -> KeyPlaces {
        match self.verb {
            Verb::Memory | Verb::Values(ValueVerb::Object) if self.is_container() => {
                KeyPlaces(0, 0, 0)
            }
            _ if self.keys.are_counted() => KeyPlaces(0, 0, 0),
            _ => self.keys,
        }
    }

    /// Whether others may see what it does.
    pub(crate) fn changes_others(&self) -> bool {
        match self.verb {
            Verb::PubSub(verb) => matches!(verb, PubSubVerb::Publish | PubSubVerb::ShardPublish),
            Verb::Eval(form) => !form.is_read_only,
            Verb::Smart(asks_for_values) => asks_for_values,
            _ => self.writes(),
        }
    }

    /// Whether its second word says what it does.
    pub(crate) fn is_container(&self) -> bool {
        self.flags.is_empty()
    }

    /// Its categories in access lists, without the leading `@`, in the order of Redis.
    pub(crate) fn all_categories(&self) -> impl Iterator<Item = &'static str> {
        const ORDER: [&str; 13] = [
            "keyspace",
            "read",
            "write",
            "string",
            "bitmap",
            "pubsub",
            "admin",
            "fast",
            "slow",
            "dangerous",
            "connection",
            "transaction",
            "scripting",
        ];
        let Self {
            flags, categories, ..
        } = *self;
        let is_in = move |category: &&str| match *category {
            // Of a script it is not known what it reads.
            "read" => flags.contains(&"readonly") && !categories.contains(&"scripting"),
            "write" => flags.contains(&"write"),
            "fast" => flags.contains(&"fast"),
            "slow" => !flags.contains(&"fast"),
            category => categories.contains(&category),
        };
        ORDER.into_iter().filter(is_in)
    }
}

impl KeyPlaces {
    /// Whether the argument at `place` of `count` is a key.
    pub(crate) fn has(self, place: usize, count: usize) -> bool {
        let Self(first, last, step) = self;
        let (place, count) = (place as i64, count as i64);
        let last = if last < 0 { count + last } else { last };
        first > 0 && (first..=last).contains(&place) && (place - first) % step.max(1) == 0
    }

    /// Whether an argument tells how many there are.
    pub(crate) fn are_counted(self) -> bool {
        self.0 > 0 && self.1 == 0
    }

    /// The keys among `args`.
    pub(crate) fn among(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let Self(first, last, step) = self;
        let count = args.len() as i64;
        let last = match last {
            ..0 => count + last,
            0 if self.are_counted() => first + (Self::told(args, first - 1) - 1) * step,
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

    /// How many keys the argument at a place tells; none, if it is no such number.
    fn told(args: &[Bytes], at: i64) -> i64 {
        let told = args.get(at as usize).and_then(|arg| integer(arg).ok());
        told.filter(|&it| (0..=args.len() as i64).contains(&it))
            .unwrap_or(0)
    }
}

/// The command of a name in any case.
pub(crate) fn find<'a>(commands: &'a [Spec], name: &[u8]) -> Option<&'a Spec> {
    let mut commands = commands.iter();
    commands.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether a command of this arity may have `count` arguments.
pub(crate) fn admits(arity: i64, count: usize) -> bool {
    match usize::try_from(arity) {
        Ok(exactly) => count == exactly,
        Err(_) => count as u64 >= arity.unsigned_abs(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arity_is_exact_or_a_minimum() {
        assert!(admits(2, 2) && !admits(2, 1) && !admits(2, 3));
        assert!(admits(-2, 2) && !admits(-2, 1) && admits(-2, 3));
    }

    #[test]
    fn keys_are_found_by_their_places() {
        let args: Vec<Bytes> = ["MSET", "a", "1", "b", "2"].map(Bytes::from).into();
        let among = |first, last, step| -> Vec<&Bytes> {
            KeyPlaces(first, last, step).among(&args).collect()
        };
        assert_eq!(among(1, -1, 2), ["a", "b"]);
        assert_eq!(among(1, 1, 1), ["a"]);
        assert_eq!(among(1, 2, 1), ["a", "1"]);
        assert!(among(0, 0, 0).is_empty() && among(5, 5, 1).is_empty());
        let places = |keys: KeyPlaces| -> Vec<usize> {
            (0..args.len())
                .filter(|&place| keys.has(place, args.len()))
                .collect()
        };
        assert_eq!(places(KeyPlaces(1, -1, 2)), [1, 3]);
        assert_eq!(places(KeyPlaces(1, 2, 1)), [1, 2]);
        assert!(places(KeyPlaces(0, 0, 0)).is_empty());
        assert_eq!(among(3, 0, 1), ["b"]);
        assert!(among(2, 0, 1).is_empty(), "`a` is no number");
    }
}
