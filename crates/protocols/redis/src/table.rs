//! The command table, which drives dispatch, ACL checks, `COMMAND` and the command reference.
//!
//! Each command has one row. Its columns are the name, arity, flags, keys (their positions and how
//! each is accessed), ACL categories, documentation group, first Redis version, [`Verb`], syntax
//! and summary. The [dispatcher](crate::dispatch) picks the handler by the verb. [`subcommands`]
//! holds the rows of two-word commands.

pub(crate) mod category;
pub(crate) mod key_flags;
pub(crate) mod spec;
pub(crate) mod subcommand;
pub(crate) mod subcommands;
pub(crate) mod syntax;

use infinicache_cache::ClearScope;
use infinicache_wire::control;

use self::{
    category::{
        ADMIN, BITMAP, CONNECTION, Categories, DANGEROUS, KEYSPACE, PUBSUB, SCRIPTING, STRING,
        TRANSACTION,
    },
    key_flags::{
        APPEND, Access, BITFIELD_OPERATIONS, COMPARE_AND_DELETE, CREATE, DELETE, INSPECT, KeyMode,
        KeyUse, MODIFY, OVERWRITE, READ, SET_OPTIONS, TAKE, UPDATE,
    },
    spec::{
        EvalForm, Increment, KeyPositions, MSetForm, Overwrite, PubSubVerb, SetForm, Spec, Topic,
        TransactionVerb::*, ValueVerb::*, Verb, Verb::*,
    },
};
use super::arguments::{
    Since,
    TimeUnit::{Milliseconds, Seconds},
};

const READONLY: &[&str] = &["readonly"];
const READONLY_FAST: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write"];
const WRITE_FAST: &[&str] = &["write", "fast"];
const WRITE_DENYOOM: &[&str] = &["write", "denyoom"];
const WRITE_DENYOOM_FAST: &[&str] = &["write", "denyoom", "fast"];
const ANY_STATE: &[&str] = &["loading", "stale"];
const ANY_STATE_FAST: &[&str] = &["loading", "stale", "fast"];
const HANDSHAKE: &[&str] = &[
    "noscript",
    "loading",
    "stale",
    "fast",
    "no_auth",
    "allow_busy",
];
const MULTI: &[&str] = &["noscript", "loading", "stale", "fast", "allow_busy"];

const EVAL: &[&str] = &[
    "noscript",
    "stale",
    "skip_monitor",
    "no_mandatory_keys",
    "movablekeys",
];
const EVAL_RO: &[&str] = &[
    "readonly",
    "noscript",
    "stale",
    "skip_monitor",
    "no_mandatory_keys",
    "movablekeys",
];
const PUBLISH: &[&str] = &["pubsub", "loading", "stale", "fast"];
const SUBSCRIBE: &[&str] = &["pubsub", "noscript", "loading", "stale"];

const NONE: KeyPositions = KeyPositions::new(0, 0, 0);
const ONE: KeyPositions = KeyPositions::new(1, 1, 1);
const TWO: KeyPositions = KeyPositions::new(1, 2, 1);
const ALL: KeyPositions = KeyPositions::new(1, -1, 1);
const PAIRS: KeyPositions = KeyPositions::new(1, -1, 2);
/// The keys that follow `numkeys`, which is the second argument.
const COUNTED: KeyPositions = KeyPositions::new(3, 0, 1);
const AFTER_SUBCOMMAND: KeyPositions = KeyPositions::new(2, 2, 1);

/// The keys column of a row: the positions of the keys, and how they are accessed.
#[derive(Clone, Copy)]
struct Keys {
    positions: KeyPositions,
    usage: KeyUse,
}

impl Keys {
    const fn new(positions: KeyPositions, usage: KeyUse) -> Self {
        Self { positions, usage }
    }
}

const NO_KEYS: Keys = Keys::new(NONE, KeyUse::Unchecked);
const ANY_KEY: Keys = Keys::new(NONE, KeyUse::AnyKey);

/// Returns the keys column of a command that accesses all its keys in the same way.
const fn keys(places: KeyPositions, mode: KeyMode) -> Keys {
    Keys::new(places, KeyUse::Fixed(mode, mode))
}

const NO_FUNCTION: &str = "ERR Function not found";
const DEBUG: &str = "ERR DEBUG command not allowed.";
const SHUTDOWN: &str = "ERR SHUTDOWN is not supported: send SIGTERM to stop the proxy";
const SWAPDB: &str = "ERR SWAPDB is not supported: nodes store the database number with each value";

#[expect(
    clippy::too_many_arguments,
    reason = "they are the columns of the table"
)]
const fn row(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: Keys,
    categories: Categories,
    group: &'static str,
    since: &'static str,
    verb: Verb,
    syntax: &'static str,
    summary: &'static str,
) -> Spec {
    Spec {
        name,
        arity,
        flags,
        keys: keys.positions,
        key_use: keys.usage,
        categories,
        group,
        since,
        verb,
        syntax,
        summary,
    }
}

/// Returns the row of a smart client command.
const fn smart(
    name: &'static str,
    verb: control::Verb,
    keys: Keys,
    syntax: &'static str,
    summary: &'static str,
) -> Spec {
    let needs_values = !matches!(
        verb,
        control::Verb::Nodes
            | control::Verb::Select
            | control::Verb::Link
            | control::Verb::Transfer
    );
    let flags: &[&str] = match verb {
        control::Verb::Nodes
        | control::Verb::Locate
        | control::Verb::Lease
        | control::Verb::Transfer
        | control::Verb::Warm
        | control::Verb::Page
        | control::Verb::Revalidate
        | control::Verb::List
        | control::Verb::Keys
        | control::Verb::Cached
        | control::Verb::Release => &["readonly", "noscript"],
        control::Verb::Select | control::Verb::Compose | control::Verb::Link => {
            &["readonly", "write", "noscript"]
        }
        _ => &["write", "noscript"],
    };
    row(
        name,
        verb.arity(),
        flags,
        keys,
        0,
        "infinicache",
        "",
        Smart(needs_values),
        syntax,
        summary,
    )
}

/// All top-level commands. The most frequent come first, because lookup is a linear search.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("get", 2, READONLY_FAST, keys(ONE, READ), STRING, "string", "1.0.0", Values(Get),
        "key",
        "Get a key's value"),
    row("set", -3, WRITE_DENYOOM, Keys::new(ONE, SET_OPTIONS), STRING, "string", "1.0.0", Values(Set(SetForm::Options)),
        "key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        "Set a key's value"),
    row("del", -2, WRITE, keys(ALL, DELETE), KEYSPACE, "generic", "1.0.0", Values(Del),
        "key [key ...]",
        "Delete keys"),
    row("exists", -2, READONLY_FAST, keys(ALL, INSPECT), KEYSPACE, "generic", "1.0.0", Values(Exists),
        "key [key ...]",
        "Count the given keys that exist"),
    row("ping", -1, &["fast"], NO_KEYS, CONNECTION, "connection", "1.0.0", Ping,
        "[message]",
        "Test the connection"),
    row("mget", -2, READONLY_FAST, keys(ALL, READ), STRING, "string", "1.0.0", Values(MGet),
        "key [key ...]",
        "Get several values"),
    row("mset", -3, WRITE_DENYOOM, keys(PAIRS, OVERWRITE), STRING, "string", "1.0.1", Values(MSet(MSetForm::Always)),
        "key value [key value ...]",
        "Set several values"),
    row("incr", 2, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "1.0.0", Values(Add(Increment::Up)),
        "key",
        "Add 1 to an integer"),
    row("expire", -3, WRITE_FAST, keys(ONE, UPDATE), KEYSPACE, "generic", "1.0.0", Values(Expire(Seconds, Since::Now)),
        "key seconds [NX | XX | GT | LT]",
        "Set a TTL in seconds"),
    row("ttl", 2, READONLY_FAST, keys(ONE, READ), KEYSPACE, "generic", "1.0.0", Values(Ttl(Seconds)),
        "key",
        "Get the TTL in seconds"),
    row("setex", 4, WRITE_DENYOOM, keys(ONE, OVERWRITE), STRING, "string", "2.0.0", Values(Set(SetForm::Timed(Seconds))),
        "key seconds value",
        "Set a value and a TTL in seconds"),
    row("strlen", 2, READONLY_FAST, keys(ONE, INSPECT), STRING, "string", "2.2.0", Values(StrLen),
        "key",
        "Get a value's length"),
    row("getrange", 4, READONLY, keys(ONE, READ), STRING, "string", "2.4.0", Values(GetRange),
        "key start end",
        "Get part of a value"),
    row("getdel", 2, WRITE_FAST, keys(ONE, TAKE), STRING, "string", "6.2.0", Values(GetDel),
        "key",
        "Get a value and delete its key"),
    row("getex", -2, WRITE_FAST, keys(ONE, MODIFY), STRING, "string", "6.2.0", Values(GetEx),
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        "Get a value and change its TTL"),
    row("setnx", 3, WRITE_DENYOOM_FAST, keys(ONE, CREATE), STRING, "string", "1.0.0", Values(Set(SetForm::IfAbsent)),
        "key value",
        "Set a value unless the key exists"),
    row("getset", 3, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "1.0.0", Values(Set(SetForm::GetBefore)),
        "key value",
        "Set a value and return the old one"),
    row("incrby", 3, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "1.0.0", Values(Add(Increment::UpBy)),
        "key increment",
        "Add to an integer"),
    row("decr", 2, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "1.0.0", Values(Add(Increment::Down)),
        "key",
        "Subtract 1 from an integer"),
    row("decrby", 3, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "1.0.0", Values(Add(Increment::DownBy)),
        "key decrement",
        "Subtract from an integer"),
    row("incrbyfloat", 3, WRITE_DENYOOM_FAST, keys(ONE, MODIFY), STRING, "string", "2.6.0", Values(AddFloat),
        "key increment",
        "Add to a floating-point number"),
    row("append", 3, WRITE_DENYOOM_FAST, keys(ONE, APPEND), STRING, "string", "2.0.0", Values(Append),
        "key value",
        "Append to a value"),
    row("setrange", 4, WRITE_DENYOOM, keys(ONE, UPDATE), STRING, "string", "2.2.0", Values(SetRange),
        "key offset value",
        "Overwrite part of a value"),
    row("psetex", 4, WRITE_DENYOOM, keys(ONE, OVERWRITE), STRING, "string", "2.6.0", Values(Set(SetForm::Timed(Milliseconds))),
        "key milliseconds value",
        "Set a value and a TTL in milliseconds"),
    row("msetnx", -3, WRITE_DENYOOM, keys(PAIRS, CREATE), STRING, "string", "1.0.1", Values(MSet(MSetForm::IfAbsent)),
        "key value [key value ...]",
        "Set several values unless any key exists"),
    row("substr", 4, READONLY, keys(ONE, READ), STRING, "string", "1.0.0", Values(GetRange),
        "key start end",
        "Alias of GETRANGE"),
    row("lcs", -3, READONLY, keys(TWO, READ), STRING, "string", "7.0.0", Values(Lcs),
        "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
        "Find the longest common subsequence"),
    row("getbit", 3, READONLY_FAST, keys(ONE, READ), BITMAP, "bitmap", "2.2.0", Values(GetBit),
        "key offset",
        "Get one bit"),
    row("setbit", 4, WRITE_DENYOOM, keys(ONE, MODIFY), BITMAP, "bitmap", "2.2.0", Values(SetBit),
        "key offset value",
        "Set or clear one bit"),
    row("bitcount", -2, READONLY, keys(ONE, READ), BITMAP, "bitmap", "2.6.0", Values(BitCount),
        "key [start end [BYTE | BIT]]",
        "Count the set bits"),
    row("bitpos", -3, READONLY, keys(ONE, READ), BITMAP, "bitmap", "2.8.7", Values(BitPos),
        "key bit [start [end [BYTE | BIT]]]",
        "Find the first set or clear bit"),
    row("bitop", -4, WRITE_DENYOOM, Keys::new(KeyPositions::new(2, -1, 1), KeyUse::Fixed(OVERWRITE, READ)), BITMAP, "bitmap", "2.6.0", Values(BitOp),
        "AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]",
        "Combine values bitwise"),
    row("bitfield", -2, WRITE_DENYOOM, Keys::new(ONE, BITFIELD_OPERATIONS), BITMAP, "bitmap", "3.2.0", Values(BitField),
        "key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] SET encoding offset value | INCRBY encoding offset increment ...]",
        "Read and write integer bit fields"),
    row("bitfield_ro", -2, READONLY_FAST, keys(ONE, READ), BITMAP, "bitmap", "6.0.0", Values(BitFieldReadOnly),
        "key [GET encoding offset ...]",
        "Read integer bit fields"),
    row("msetex", -4, &["write", "denyoom", "movablekeys"], keys(KeyPositions::new(2, 0, 2), OVERWRITE), STRING, "string", "8.4.0", Values(MSet(MSetForm::Options)),
        "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        "Set several values with one TTL"),
    row("digest", 2, READONLY_FAST, keys(ONE, READ), STRING, "string", "8.4.0", Values(Digest),
        "key",
        "Get a value's XXH3 digest"),
    row("delex", -2, WRITE_FAST, keys(ONE, COMPARE_AND_DELETE), STRING, "string", "8.4.0", Values(DelEx),
        "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
        "Delete a key, depending on its value"),
    row("delifeq", 3, WRITE_FAST, keys(ONE, COMPARE_AND_DELETE), STRING, "string", "9.0.0", Values(DelIfEq),
        "key value",
        "Delete a key if its value is equal to the argument"),
    row("dump", 2, READONLY, keys(ONE, READ), KEYSPACE, "generic", "2.6.0", Values(Dump),
        "key",
        "Serialize a value"),
    row("restore", -4, WRITE_DENYOOM, keys(ONE, OVERWRITE), KEYSPACE | DANGEROUS, "generic", "2.6.0", Values(Restore),
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        "Create a key from the output of DUMP"),
    row("pttl", 2, READONLY_FAST, keys(ONE, READ), KEYSPACE, "generic", "2.6.0", Values(Ttl(Milliseconds)),
        "key",
        "Get the TTL in milliseconds"),
    row("pexpire", -3, WRITE_FAST, keys(ONE, UPDATE), KEYSPACE, "generic", "2.6.0", Values(Expire(Milliseconds, Since::Now)),
        "key milliseconds [NX | XX | GT | LT]",
        "Set a TTL in milliseconds"),
    row("expireat", -3, WRITE_FAST, keys(ONE, UPDATE), KEYSPACE, "generic", "1.2.0", Values(Expire(Seconds, Since::Epoch)),
        "key unix-time-seconds [NX | XX | GT | LT]",
        "Set the expiration in Unix seconds"),
    row("pexpireat", -3, WRITE_FAST, keys(ONE, UPDATE), KEYSPACE, "generic", "2.6.0", Values(Expire(Milliseconds, Since::Epoch)),
        "key unix-time-milliseconds [NX | XX | GT | LT]",
        "Set the expiration in Unix milliseconds"),
    row("expiretime", 2, READONLY_FAST, keys(ONE, READ), KEYSPACE, "generic", "7.0.0", Values(ExpireTime(Seconds)),
        "key",
        "Get the expiration in Unix seconds"),
    row("pexpiretime", 2, READONLY_FAST, keys(ONE, READ), KEYSPACE, "generic", "7.0.0", Values(ExpireTime(Milliseconds)),
        "key",
        "Get the expiration in Unix milliseconds"),
    row("persist", 2, WRITE_FAST, keys(ONE, UPDATE), KEYSPACE, "generic", "2.2.0", Values(Persist),
        "key",
        "Remove a key's TTL"),
    row("type", 2, READONLY_FAST, keys(ONE, INSPECT), KEYSPACE, "generic", "1.0.0", Values(Type),
        "key",
        "Get a key's type"),
    row("unlink", -2, WRITE_FAST, keys(ALL, DELETE), KEYSPACE, "generic", "4.0.0", Values(Del),
        "key [key ...]",
        "Delete keys and free their memory later"),
    row("touch", -2, READONLY_FAST, keys(ALL, INSPECT), KEYSPACE, "generic", "3.2.1", Values(Touch),
        "key [key ...]",
        "Update the last access time of keys"),
    row("rename", 3, WRITE, Keys::new(TWO, KeyUse::Fixed(TAKE, OVERWRITE)), KEYSPACE, "generic", "1.0.0", Values(Rename(Overwrite::Always)),
        "key newkey",
        "Rename a key"),
    row("renamenx", 3, WRITE_FAST, Keys::new(TWO, KeyUse::Fixed(TAKE, CREATE)), KEYSPACE, "generic", "1.0.0", Values(Rename(Overwrite::Never)),
        "key newkey",
        "Rename a key unless the new key exists"),
    row("copy", -3, WRITE_DENYOOM, Keys::new(TWO, KeyUse::Fixed(READ, OVERWRITE)), KEYSPACE, "generic", "6.2.0", Values(Copy),
        "source destination [DB destination-db] [REPLACE]",
        "Copy a key"),
    row("move", 3, WRITE_FAST, keys(ONE, MODIFY), KEYSPACE, "generic", "1.0.0", Values(Move),
        "key db",
        "Move a key to another database"),
    row("scan", -2, READONLY, NO_KEYS, KEYSPACE, "generic", "2.8.0", Values(Scan),
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Iterate over the keys"),
    row("keys", 2, READONLY, NO_KEYS, KEYSPACE | DANGEROUS, "generic", "1.0.0", Values(AllKeys),
        "pattern",
        "List the keys that match a pattern"),
    row("randomkey", 1, READONLY, NO_KEYS, KEYSPACE, "generic", "1.0.0", Values(RandomKey),
        "",
        "Get a random key"),
    row("object", -2, &[], Keys::new(AFTER_SUBCOMMAND, KeyUse::Unchecked), 0, "generic", "2.2.3", Values(Object),
        "ENCODING key | FREQ key | IDLETIME key | REFCOUNT key",
        "Inspect a key's metadata"),
    row("dbsize", 1, READONLY_FAST, NO_KEYS, KEYSPACE, "server", "1.0.0", Values(DbSize),
        "",
        "Count the keys in the current database"),
    row("flushall", -1, WRITE, NO_KEYS, KEYSPACE | DANGEROUS, "server", "1.0.0", Values(Flush(ClearScope::All)),
        "[ASYNC | SYNC]",
        "Delete all keys in all databases"),
    row("flushdb", -1, WRITE, NO_KEYS, KEYSPACE | DANGEROUS, "server", "1.0.0", Values(Flush(ClearScope::Database)),
        "[ASYNC | SYNC]",
        "Delete all keys in the current database"),
    row("echo", 2, ANY_STATE_FAST, NO_KEYS, CONNECTION, "connection", "1.0.0", Echo,
        "message",
        "Return the message"),
    row("info", -1, ANY_STATE, NO_KEYS, DANGEROUS, "server", "1.0.0", Info,
        "[section [section ...]]",
        "Get server information and statistics"),
    row("hello", -1, HANDSHAKE, NO_KEYS, CONNECTION, "connection", "6.0.0", Hello,
        "[protover [AUTH username password] [SETNAME clientname]]",
        "Negotiate the protocol and authenticate"),
    row("select", 2, ANY_STATE_FAST, NO_KEYS, CONNECTION, "connection", "1.0.0", Select,
        "index",
        "Switch to another database"),
    row("client", -2, &[], NO_KEYS, 0, "connection", "2.4.0", Client,
        "CACHING | GETNAME | GETREDIR | HELP | ID | INFO | KILL | LIST | NO-EVICT | NO-TOUCH | PAUSE | REPLY | SETINFO | SETNAME | TRACKING | TRACKINGINFO | UNBLOCK | UNPAUSE",
        "Inspect and manage connections"),
    row("publish", 3, PUBLISH, NO_KEYS, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Publish),
        "channel message",
        "Publish to a channel"),
    row("subscribe", -2, SUBSCRIBE, NO_KEYS, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Subscribe(Topic::Channel)),
        "channel [channel ...]",
        "Subscribe to channels"),
    row("unsubscribe", -1, SUBSCRIBE, NO_KEYS, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::Channel)),
        "[channel [channel ...]]",
        "Unsubscribe from channels"),
    row("psubscribe", -2, SUBSCRIBE, NO_KEYS, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Subscribe(Topic::Pattern)),
        "pattern [pattern ...]",
        "Subscribe to channel patterns"),
    row("punsubscribe", -1, SUBSCRIBE, NO_KEYS, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::Pattern)),
        "[pattern [pattern ...]]",
        "Unsubscribe from channel patterns"),
    row("spublish", 3, PUBLISH, Keys::new(ONE, KeyUse::Unchecked), PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::ShardPublish),
        "shardchannel message",
        "Publish to a shard channel"),
    row("ssubscribe", -2, SUBSCRIBE, Keys::new(ALL, KeyUse::Unchecked), PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::Subscribe(Topic::ShardChannel)),
        "shardchannel [shardchannel ...]",
        "Subscribe to shard channels"),
    row("sunsubscribe", -1, SUBSCRIBE, Keys::new(ALL, KeyUse::Unchecked), PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::ShardChannel)),
        "[shardchannel [shardchannel ...]]",
        "Unsubscribe from shard channels"),
    row("pubsub", -2, &[], NO_KEYS, 0, "pubsub", "2.8.0", PubSub(PubSubVerb::Introspect),
        "CHANNELS [pattern] | NUMPAT | NUMSUB [channel ...] | SHARDCHANNELS [pattern] | SHARDNUMSUB [shardchannel ...] | HELP",
        "Inspect channels and subscriptions"),
    row("monitor", 1, &["admin", "noscript", "loading", "stale"], NO_KEYS, ADMIN | DANGEROUS, "server", "1.0.0", Monitor,
        "",
        "Stream the commands that the server receives"),
    row("config", -2, &[], NO_KEYS, 0, "server", "2.0.0", Config,
        "GET pattern [pattern ...] | SET parameter value [parameter value ...] | RESETSTAT",
        "Read and change settings"),
    row("slowlog", -2, &[], NO_KEYS, 0, "server", "2.2.12", SlowLog,
        "GET [count] | LEN | RESET",
        "Read or reset the slow log"),
    row("latency", -2, &[], NO_KEYS, 0, "server", "2.8.13", Latency,
        "LATEST | HISTORY event | GRAPH event | RESET [event ...] | HISTOGRAM [command ...] | DOCTOR",
        "Inspect latency events"),
    row("memory", -2, &[], Keys::new(AFTER_SUBCOMMAND, KeyUse::Unchecked), 0, "server", "4.0.0", Memory,
        "USAGE key [SAMPLES count] | STATS | DOCTOR | PURGE | MALLOC-STATS",
        "Inspect memory usage"),
    row("function", -2, &[], NO_KEYS, 0, "scripting", "7.0.0", Function,
        "LIST [LIBRARYNAME pattern] [WITHCODE] | FLUSH [ASYNC | SYNC] | DUMP | STATS",
        "Manage functions (none can be loaded)"),
    row("debug", -2, &["admin", "noscript", "loading", "stale"], NO_KEYS, ADMIN | DANGEROUS, "server", "1.0.0", Refused(DEBUG),
        "",
        "Not supported"),
    row("shutdown", -1, &["admin", "noscript", "loading", "stale", "no_multi", "allow_busy"], NO_KEYS, ADMIN | DANGEROUS, "server", "1.0.0", Refused(SHUTDOWN),
        "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        "Not supported"),
    row("swapdb", 3, WRITE_FAST, NO_KEYS, KEYSPACE | DANGEROUS, "server", "4.0.0", Refused(SWAPDB),
        "index1 index2",
        "Not supported"),
    row("fcall", -3, EVAL, keys(COUNTED, INSPECT.requiring(Access::BOTH)), SCRIPTING, "scripting", "7.0.0", Refused(NO_FUNCTION),
        "function numkeys [key ...] [arg ...]",
        "Call a function (always fails)"),
    row("fcall_ro", -3, EVAL_RO, keys(COUNTED, INSPECT.requiring(Access::READ)), SCRIPTING, "scripting", "7.0.0", Refused(NO_FUNCTION),
        "function numkeys [key ...] [arg ...]",
        "Call a read-only function (always fails)"),
    row("auth", -2, HANDSHAKE, NO_KEYS, CONNECTION, "connection", "1.0.0", Auth,
        "[username] password",
        "Authenticate the connection"),
    row("acl", -2, &[], NO_KEYS, 0, "server", "6.0.0", Acl,
        "SETUSER username [rule ...] | GETUSER username | DELUSER username [username ...] | LIST | USERS | WHOAMI | CAT [category] | GENPASS [bits] | DRYRUN username command [arg ...] | LOG [count] | LOAD | SAVE",
        "Manage users and permissions"),
    row("reset", 1, HANDSHAKE, NO_KEYS, CONNECTION, "connection", "6.2.0", Reset,
        "",
        "Reset the connection"),
    row("command", -1, ANY_STATE, NO_KEYS, CONNECTION, "server", "2.8.13", Commands,
        "[COUNT | LIST | INFO [name ...] | DOCS [name ...]]",
        "Describe the commands"),
    row("multi", 1, MULTI, NO_KEYS, TRANSACTION, "transactions", "1.2.0", Transaction(Multi),
        "",
        "Start a transaction"),
    row("exec", 1, &["noscript", "loading", "stale", "skip_slowlog"], NO_KEYS, TRANSACTION, "transactions", "1.2.0", Transaction(Exec),
        "",
        "Run the queued commands"),
    row("discard", 1, MULTI, NO_KEYS, TRANSACTION, "transactions", "2.0.0", Transaction(Discard),
        "",
        "Abort a transaction"),
    row("watch", -2, MULTI, keys(ALL, INSPECT), TRANSACTION, "transactions", "2.2.0", Transaction(Watch),
        "key [key ...]",
        "Abort the next transaction if these keys change"),
    row("unwatch", 1, MULTI, NO_KEYS, TRANSACTION, "transactions", "2.2.0", Transaction(Unwatch),
        "",
        "Stop watching all keys"),
    row("eval", -3, EVAL, keys(COUNTED, MODIFY), SCRIPTING, "scripting", "2.6.0", Eval(EvalForm { is_by_digest: false, is_read_only: false }),
        "script numkeys [key ...] [arg ...]",
        "Run a Lua script"),
    row("evalsha", -3, EVAL, keys(COUNTED, MODIFY), SCRIPTING, "scripting", "2.6.0", Eval(EvalForm { is_by_digest: true, is_read_only: false }),
        "sha1 numkeys [key ...] [arg ...]",
        "Run a cached Lua script"),
    row("eval_ro", -3, EVAL_RO, keys(COUNTED, READ), SCRIPTING, "scripting", "7.0.0", Eval(EvalForm { is_by_digest: false, is_read_only: true }),
        "script numkeys [key ...] [arg ...]",
        "Run a read-only Lua script"),
    row("evalsha_ro", -3, EVAL_RO, keys(COUNTED, READ), SCRIPTING, "scripting", "7.0.0", Eval(EvalForm { is_by_digest: true, is_read_only: true }),
        "sha1 numkeys [key ...] [arg ...]",
        "Run a cached read-only Lua script"),
    row("script", -2, &[], NO_KEYS, 0, "scripting", "2.6.0", Script,
        "LOAD script | EXISTS sha1 | FLUSH | KILL | HELP",
        "Manage Lua scripts"),
    row("quit", -1, HANDSHAKE, NO_KEYS, CONNECTION, "connection", "1.0.0", Quit,
        "",
        "Close the connection"),
    row("time", 1, ANY_STATE_FAST, NO_KEYS, 0, "server", "2.6.0", Time,
        "",
        "Get the server's time"),
    row("lastsave", 1, ANY_STATE_FAST, NO_KEYS, ADMIN | DANGEROUS, "server", "1.0.0", LastSave,
        "",
        "Get the time of the last save"),
    row("role", 1, &["noscript", "loading", "stale", "fast"], NO_KEYS, ADMIN | DANGEROUS, "server", "2.8.12", Role,
        "",
        "Get the replication role"),
    row("wait", 3, &["noscript"], NO_KEYS, CONNECTION, "generic", "3.0.0", Wait,
        "numreplicas timeout",
        "Wait for replicas (returns immediately)"),
    row("cluster", -2, &[], NO_KEYS, 0, "cluster", "3.0.0", Cluster,
        "",
        "Describe the cluster"),
    row("readonly", 1, ANY_STATE_FAST, NO_KEYS, CONNECTION, "cluster", "3.0.0", Accept,
        "",
        "Allow reads from replicas (no effect)"),
    row("readwrite", 1, ANY_STATE_FAST, NO_KEYS, CONNECTION, "cluster", "3.0.0", Accept,
        "",
        "Undo READONLY (no effect)"),
    smart("ic.locate", control::Verb::Locate, keys(ONE, INSPECT.requiring(Access::READ)), "key [DIRECT]", "Get the location of a value's chunks"),
    smart("ic.page", control::Verb::Page, keys(ONE, INSPECT.requiring(Access::READ)), "", "Get the location of a page of an origin's object"),
    row("ic.read", 3, &["readonly", "noscript"], keys(ONE, READ), 0, "infinicache", "", Values(ReadVersion),
        "", "Get a range of one version of a value"),
    smart("ic.fetch", control::Verb::Fetch, ANY_KEY, "", "Lease a missing page, and store it"),
    smart("ic.revalidate", control::Verb::Revalidate, keys(ONE, INSPECT.requiring(Access::READ)), "", "Check a cached object at its origin"),
    smart("ic.list", control::Verb::List, ANY_KEY, "", "List the objects of an origin"),
    smart("ic.keys", control::Verb::Keys, ANY_KEY, "", "Get a page of keys in byte order"),
    smart("ic.cached", control::Verb::Cached, NO_KEYS, "", "Describe what is cached, by model and by prefix"),
    smart("ic.evict", control::Verb::Evict, NO_KEYS, "", "Drop a model or a prefix that can be fetched again"),
    smart("ic.select", control::Verb::Select, ANY_KEY, "", "Use a hidden database"),
    smart("ic.open", control::Verb::Open, keys(ONE, INSPECT.requiring(Access::WRITE)), "", "Start a write"),
    smart("ic.ticket", control::Verb::Ticket, keys(ONE, INSPECT.requiring(Access::WRITE)), "", "Deprecated: always returns nil"),
    smart("ic.commit", control::Verb::Commit, ANY_KEY, "", "Commit a write as the key's value"),
    smart("ic.compose", control::Verb::Compose, ANY_KEY, "", "Make a value of bytes that the cache already has"),
    smart("ic.delete", control::Verb::Delete, keys(ONE, DELETE), "", "Delete a key if it has a given version"),
    smart("ic.backlog", control::Verb::Backlog, ANY_KEY, "", "Wait for or change the backlog of a write-back bucket"),
    smart("ic.reserve", control::Verb::Reserve, ANY_KEY, "", "Reserve capacity for a write"),
    smart("ic.transfer", control::Verb::Transfer, ANY_KEY, "", "Take bulk transfers from the leader"),
    smart("ic.warm", control::Verb::Warm, keys(ONE, INSPECT.requiring(Access::READ)), "", "Fetch ranges from an origin in the background"),
    smart("ic.lease", control::Verb::Lease, ANY_KEY, "", "Renew the key leases of a front"),
    smart("ic.release", control::Verb::Release, ANY_KEY, "", "Finish a read"),
    smart("ic.replace", control::Verb::Replace, ANY_KEY, "", "Move a chunk of a write to another node"),
    smart("ic.abort", control::Verb::Abort, ANY_KEY, "", "Abort a write"),
    smart("ic.nodes", control::Verb::Nodes, NO_KEYS, "", "Describe the pool"),
    row("ic.front", -2, &["readonly", "write", "noscript"], ANY_KEY, 0, "infinicache", "", Front,
        "", "Start forwarding a client's commands"),
    row("ic.refuse", 2, &["noscript", "no_auth"], NO_KEYS, 0, "infinicache", "", Refuse,
        "", "Reply with the error that a front supplies"),
    smart("ic.link", control::Verb::Link, ANY_KEY, "", "Switch the connection to the frame protocol"),
];

/// Looks up a top-level command by its case-insensitive name.
pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    spec::find(COMMANDS, name)
}

/// Returns the 1-based position of a command in [`COMMANDS`].
pub(crate) fn position(spec: &'static Spec) -> usize {
    let bytes = std::ptr::from_ref(spec).addr() - COMMANDS.as_ptr().addr();
    bytes / size_of::<Spec>() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_lowercase() {
        for (index, spec) in COMMANDS.iter().enumerate() {
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            let first = COMMANDS.iter().position(|each| each.name == spec.name);
            assert_eq!(first, Some(index), "{}", spec.name);
            assert_eq!(position(spec), index + 1);
        }
    }

    #[test]
    fn every_smart_client_command_has_a_row() {
        for verb in control::Verb::ALL {
            let name = verb.name().to_ascii_lowercase();
            let spec = COMMANDS.iter().find(|spec| spec.name == name).unwrap();
            assert!(matches!(spec.verb, Smart(_)) && spec.arity == verb.arity());
        }
    }
}
