//! The table of commands: it drives dispatch, what `COMMAND` tells, and the page of commands in the
//! documentation.
//!
//! A row is a command's name, how many arguments it has, its flags, where its keys are, its
//! categories, its chapter, the version of Redis that has had it first, and what is run; then its
//! arguments, and what it does. What is run is found by its [`Verb`] in [`values`](crate::dispatch::values)
//! and [`dispatch`](super::dispatch).

pub(crate) mod key_flags;
pub(crate) mod spec;
pub(crate) mod subcommand;
pub(crate) mod subcommands;
pub(crate) mod syntax;

use infinicache_cache::ClearScope;
use infinicache_wire::control;

use self::spec::{
    EvalForm, Increment, KeyPlaces, MSetForm, Overwrite, PubSubVerb, SetForm, Spec, Topic,
    TransactionVerb::*, ValueVerb::*, Verb, Verb::*,
};
use super::arguments::{
    Since,
    TimeUnit::{Milliseconds, Seconds},
};

const READ: &[&str] = &["readonly"];
const READ_FAST: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write"];
const WRITE_FAST: &[&str] = &["write", "fast"];
const STORE: &[&str] = &["write", "denyoom"];
const STORE_FAST: &[&str] = &["write", "denyoom", "fast"];
const ALWAYS: &[&str] = &["loading", "stale"];
const ALWAYS_FAST: &[&str] = &["loading", "stale", "fast"];
const GREETING: &[&str] = &[
    "noscript",
    "loading",
    "stale",
    "fast",
    "no_auth",
    "allow_busy",
];

const TRANSACTION: &[&str] = &["noscript", "loading", "stale", "fast", "allow_busy"];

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

const NONE: KeyPlaces = KeyPlaces(0, 0, 0);
const ONE: KeyPlaces = KeyPlaces(1, 1, 1);
const TWO: KeyPlaces = KeyPlaces(1, 2, 1);
const ALL: KeyPlaces = KeyPlaces(1, -1, 1);
const PAIRS: KeyPlaces = KeyPlaces(1, -1, 2);
/// Behind their number, which is the second argument.
const COUNTED: KeyPlaces = KeyPlaces(3, 0, 1);
/// The one of a subcommand.
const OF_SUBCOMMAND: KeyPlaces = KeyPlaces(2, 2, 1);

const STRING: &[&str] = &["string"];
const BITMAP: &[&str] = &["bitmap"];
const KEYSPACE: &[&str] = &["keyspace"];
const SCRIPTING: &[&str] = &["scripting"];
const CONNECTION: &[&str] = &["connection"];
const PUBSUB: &[&str] = &["pubsub"];

const PUBLISH: &[&str] = &["pubsub", "loading", "stale", "fast"];
const SUBSCRIBE: &[&str] = &["pubsub", "noscript", "loading", "stale"];

const ADMIN: &[&str] = &["admin", "dangerous"];

const NO_FUNCTION: &str = "ERR Function not found";
const DEBUG: &str = "ERR DEBUG command not allowed.";
const SHUTDOWN: &str =
    "ERR SHUTDOWN is not for clients: who has started the proxy stops it with SIGTERM";
const SWAPDB: &str =
    "ERR SWAPDB is not possible: nodes keep each value with the number of its database";

#[expect(
    clippy::too_many_arguments,
    reason = "they are the columns of the table"
)]
const fn row(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeyPlaces,
    categories: &'static [&'static str],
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
        keys,
        categories,
        group,
        since,
        verb,
        syntax,
        summary,
    }
}

/// A command of smart clients.
const fn smart(
    name: &'static str,
    verb: control::Verb,
    keys: KeyPlaces,
    syntax: &'static str,
    summary: &'static str,
) -> Spec {
    let needs_values = !matches!(verb, control::Verb::Nodes | control::Verb::Link);
    let flags: &[&str] = match verb {
        control::Verb::Nodes | control::Verb::Locate | control::Verb::Release => {
            &["readonly", "noscript"]
        }
        control::Verb::Link => &["readonly", "write", "noscript"],
        _ => &["write", "noscript"],
    };
    row(
        name,
        verb.arity(),
        flags,
        keys,
        &[],
        "infinicache",
        "",
        Smart(needs_values),
        syntax,
        summary,
    )
}

/// All commands, those first that are looked up most.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("get", 2, READ_FAST, ONE, STRING, "string", "1.0.0", Values(Get),
        "key",
        "Get the value of a key"),
    row("set", -3, STORE, ONE, STRING, "string", "1.0.0", Values(Set(SetForm::Options)),
        "key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        "Set the string value of a key"),
    row("del", -2, WRITE, ALL, KEYSPACE, "generic", "1.0.0", Values(Del),
        "key [key ...]",
        "Delete a key"),
    row("exists", -2, READ_FAST, ALL, KEYSPACE, "generic", "1.0.0", Values(Exists),
        "key [key ...]",
        "Determine if a key exists"),
    row("ping", -1, &["fast"], NONE, CONNECTION, "connection", "1.0.0", Ping,
        "[message]",
        "Ping the server"),
    row("mget", -2, READ_FAST, ALL, STRING, "string", "1.0.0", Values(MGet),
        "key [key ...]",
        "Get the values of all the given keys"),
    row("mset", -3, STORE, PAIRS, STRING, "string", "1.0.1", Values(MSet(MSetForm::Always)),
        "key value [key value ...]",
        "Set multiple keys to multiple values"),
    row("incr", 2, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Add(Increment::Up)),
        "key",
        "Increment the integer value of a key by one"),
    row("expire", -3, WRITE_FAST, ONE, KEYSPACE, "generic", "1.0.0", Values(Expire(Seconds, Since::Now)),
        "key seconds [NX | XX | GT | LT]",
        "Set a key's time to live in seconds"),
    row("ttl", 2, READ_FAST, ONE, KEYSPACE, "generic", "1.0.0", Values(Ttl(Seconds)),
        "key",
        "Get the time to live for a key in seconds"),
    row("setex", 4, STORE, ONE, STRING, "string", "2.0.0", Values(Set(SetForm::Timed(Seconds))),
        "key seconds value",
        "Set the value and expiration of a key"),
    row("strlen", 2, READ_FAST, ONE, STRING, "string", "2.2.0", Values(StrLen),
        "key",
        "Get the length of the value stored in a key"),
    row("getrange", 4, READ, ONE, STRING, "string", "2.4.0", Values(GetRange),
        "key start end",
        "Get a substring of the string stored at a key"),
    row("getdel", 2, WRITE_FAST, ONE, STRING, "string", "6.2.0", Values(GetDel),
        "key",
        "Get the value of a key and delete the key"),
    row("getex", -2, WRITE_FAST, ONE, STRING, "string", "6.2.0", Values(GetEx),
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        "Get the value of a key and optionally set its expiration"),
    row("setnx", 3, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Set(SetForm::IfAbsent)),
        "key value",
        "Set the value of a key, only if the key does not exist"),
    row("getset", 3, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Set(SetForm::GetBefore)),
        "key value",
        "Set the string value of a key and return its old value"),
    row("incrby", 3, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Add(Increment::UpBy)),
        "key increment",
        "Increment the integer value of a key by the given amount"),
    row("decr", 2, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Add(Increment::Down)),
        "key",
        "Decrement the integer value of a key by one"),
    row("decrby", 3, STORE_FAST, ONE, STRING, "string", "1.0.0", Values(Add(Increment::DownBy)),
        "key decrement",
        "Decrement the integer value of a key by the given number"),
    row("incrbyfloat", 3, STORE_FAST, ONE, STRING, "string", "2.6.0", Values(AddFloat),
        "key increment",
        "Increment the float value of a key by the given amount"),
    row("append", 3, STORE_FAST, ONE, STRING, "string", "2.0.0", Values(Append),
        "key value",
        "Append a value to a key"),
    row("setrange", 4, STORE, ONE, STRING, "string", "2.2.0", Values(SetRange),
        "key offset value",
        "Overwrite part of a string at key starting at the specified offset"),
    row("psetex", 4, STORE, ONE, STRING, "string", "2.6.0", Values(Set(SetForm::Timed(Milliseconds))),
        "key milliseconds value",
        "Set the value and expiration in milliseconds of a key"),
    row("msetnx", -3, STORE, PAIRS, STRING, "string", "1.0.1", Values(MSet(MSetForm::IfAbsent)),
        "key value [key value ...]",
        "Set multiple keys to multiple values, only if none of the keys exist"),
    row("substr", 4, READ, ONE, STRING, "string", "1.0.0", Values(GetRange),
        "key start end",
        "Get a substring of the string stored at a key"),
    row("lcs", -3, READ, TWO, STRING, "string", "7.0.0", Values(Lcs),
        "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
        "Find longest common substring"),
    row("getbit", 3, READ_FAST, ONE, BITMAP, "bitmap", "2.2.0", Values(GetBit),
        "key offset",
        "Get the bit value at offset in the string value stored at key"),
    row("setbit", 4, STORE, ONE, BITMAP, "bitmap", "2.2.0", Values(SetBit),
        "key offset value",
        "Set or clear the bit at offset in the string value stored at key"),
    row("bitcount", -2, READ, ONE, BITMAP, "bitmap", "2.6.0", Values(BitCount),
        "key [start end [BYTE | BIT]]",
        "Count set bits in a string"),
    row("bitpos", -3, READ, ONE, BITMAP, "bitmap", "2.8.7", Values(BitPos),
        "key bit [start [end [BYTE | BIT]]]",
        "Find first bit set or clear in a string"),
    row("bitop", -4, STORE, KeyPlaces(2, -1, 1), BITMAP, "bitmap", "2.6.0", Values(BitOp),
        "AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]",
        "Perform bitwise operations between strings"),
    row("bitfield", -2, STORE, ONE, BITMAP, "bitmap", "3.2.0", Values(BitField),
        "key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] SET encoding offset value | INCRBY encoding offset increment ...]",
        "Perform arbitrary bitfield integer operations on strings"),
    row("bitfield_ro", -2, READ_FAST, ONE, BITMAP, "bitmap", "6.0.0", Values(BitFieldReadOnly),
        "key [GET encoding offset ...]",
        "Perform arbitrary bitfield integer operations on strings; read-only"),
    row("msetex", -4, &["write", "denyoom", "movablekeys"], KeyPlaces(2, 0, 2), STRING, "string", "8.4.0", Values(MSet(MSetForm::Options)),
        "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        "Set multiple keys to multiple values, which expire together"),
    row("digest", 2, READ_FAST, ONE, STRING, "string", "8.4.0", Values(Digest),
        "key",
        "Get the XXH3 digest of the value of a key"),
    row("delex", -2, WRITE_FAST, ONE, STRING, "string", "8.4.0", Values(DelEx),
        "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
        "Delete a key if its value, or the digest of that, is or is not the given one"),
    row("delifeq", 3, WRITE_FAST, ONE, STRING, "string", "9.0.0", Values(DelIfEq),
        "key value",
        "Delete a key if its value is the given one; a command of Valkey"),
    row("dump", 2, READ, ONE, KEYSPACE, "generic", "2.6.0", Values(Dump),
        "key",
        "Return a serialized version of the value stored at the specified key"),
    row("restore", -4, STORE, ONE, &["keyspace", "dangerous"], "generic", "2.6.0", Values(Restore),
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        "Create a key using the provided serialized value, previously obtained using DUMP"),
    row("pttl", 2, READ_FAST, ONE, KEYSPACE, "generic", "2.6.0", Values(Ttl(Milliseconds)),
        "key",
        "Get the time to live for a key in milliseconds"),
    row("pexpire", -3, WRITE_FAST, ONE, KEYSPACE, "generic", "2.6.0", Values(Expire(Milliseconds, Since::Now)),
        "key milliseconds [NX | XX | GT | LT]",
        "Set a key's time to live in milliseconds"),
    row("expireat", -3, WRITE_FAST, ONE, KEYSPACE, "generic", "1.2.0", Values(Expire(Seconds, Since::Epoch)),
        "key unix-time-seconds [NX | XX | GT | LT]",
        "Set the expiration for a key as a UNIX timestamp"),
    row("pexpireat", -3, WRITE_FAST, ONE, KEYSPACE, "generic", "2.6.0", Values(Expire(Milliseconds, Since::Epoch)),
        "key unix-time-milliseconds [NX | XX | GT | LT]",
        "Set the expiration for a key as a UNIX timestamp specified in milliseconds"),
    row("expiretime", 2, READ_FAST, ONE, KEYSPACE, "generic", "7.0.0", Values(ExpireTime(Seconds)),
        "key",
        "Get the expiration Unix timestamp for a key"),
    row("pexpiretime", 2, READ_FAST, ONE, KEYSPACE, "generic", "7.0.0", Values(ExpireTime(Milliseconds)),
        "key",
        "Get the expiration Unix timestamp for a key in milliseconds"),
    row("persist", 2, WRITE_FAST, ONE, KEYSPACE, "generic", "2.2.0", Values(Persist),
        "key",
        "Remove the expiration from a key"),
    row("type", 2, READ_FAST, ONE, KEYSPACE, "generic", "1.0.0", Values(Type),
        "key",
        "Determine the type stored at key"),
    row("unlink", -2, WRITE_FAST, ALL, KEYSPACE, "generic", "4.0.0", Values(Del),
        "key [key ...]",
        "Delete a key; its memory is freed later"),
    row("touch", -2, READ_FAST, ALL, KEYSPACE, "generic", "3.2.1", Values(Touch),
        "key [key ...]",
        "Alter the last access time of keys"),
    row("rename", 3, WRITE, TWO, KEYSPACE, "generic", "1.0.0", Values(Rename(Overwrite::Always)),
        "key newkey",
        "Rename a key"),
    row("renamenx", 3, WRITE_FAST, TWO, KEYSPACE, "generic", "1.0.0", Values(Rename(Overwrite::Never)),
        "key newkey",
        "Rename a key, only if the new key does not exist"),
    row("copy", -3, STORE, TWO, KEYSPACE, "generic", "6.2.0", Values(Copy),
        "source destination [DB destination-db] [REPLACE]",
        "Copy a key"),
    row("move", 3, WRITE_FAST, ONE, KEYSPACE, "generic", "1.0.0", Values(Move),
        "key db",
        "Move a key to another database"),
    row("scan", -2, READ, NONE, KEYSPACE, "generic", "2.8.0", Values(Scan),
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Incrementally iterate the keys space"),
    row("keys", 2, READ, NONE, &["keyspace", "dangerous"], "generic", "1.0.0", Values(AllKeys),
        "pattern",
        "Find all keys matching the given pattern"),
    row("randomkey", 1, READ, NONE, KEYSPACE, "generic", "1.0.0", Values(RandomKey),
        "",
        "Return a random key from the keyspace"),
    row("object", -2, &[], OF_SUBCOMMAND, &[], "generic", "2.2.3", Values(Object),
        "ENCODING key | FREQ key | IDLETIME key | REFCOUNT key",
        "A container for object introspection commands"),
    row("dbsize", 1, READ_FAST, NONE, KEYSPACE, "server", "1.0.0", Values(DbSize),
        "",
        "Return the number of keys in the selected database"),
    row("flushall", -1, WRITE, NONE, &["keyspace", "dangerous"], "server", "1.0.0", Values(Flush(ClearScope::All)),
        "[ASYNC | SYNC]",
        "Remove all keys from all databases"),
    row("flushdb", -1, WRITE, NONE, &["keyspace", "dangerous"], "server", "1.0.0", Values(Flush(ClearScope::Database)),
        "[ASYNC | SYNC]",
        "Remove all keys from the current database"),
    row("echo", 2, ALWAYS_FAST, NONE, CONNECTION, "connection", "1.0.0", Echo,
        "message",
        "Echo the given string"),
    row("info", -1, ALWAYS, NONE, &["dangerous"], "server", "1.0.0", Info,
        "[section [section ...]]",
        "Get information and statistics about the server"),
    row("hello", -1, GREETING, NONE, CONNECTION, "connection", "6.0.0", Hello,
        "[protover [AUTH username password] [SETNAME clientname]]",
        "Handshake with Redis"),
    row("select", 2, ALWAYS_FAST, NONE, CONNECTION, "connection", "1.0.0", Select,
        "index",
        "Change the selected database for the current connection"),
    row("client", -2, &[], NONE, &[], "connection", "2.4.0", Client,
        "CACHING | GETNAME | GETREDIR | HELP | ID | INFO | KILL | LIST | NO-EVICT | NO-TOUCH | PAUSE | REPLY | SETINFO | SETNAME | TRACKING | TRACKINGINFO | UNBLOCK | UNPAUSE",
        "A container for client connection commands"),
    row("publish", 3, PUBLISH, NONE, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Publish),
        "channel message",
        "Post a message to a channel"),
    row("subscribe", -2, SUBSCRIBE, NONE, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Subscribe(Topic::Channel)),
        "channel [channel ...]",
        "Listen for messages published to the given channels"),
    row("unsubscribe", -1, SUBSCRIBE, NONE, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::Channel)),
        "[channel [channel ...]]",
        "Stop listening for messages posted to the given channels"),
    row("psubscribe", -2, SUBSCRIBE, NONE, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Subscribe(Topic::Pattern)),
        "pattern [pattern ...]",
        "Listen for messages published to channels matching the given patterns"),
    row("punsubscribe", -1, SUBSCRIBE, NONE, PUBSUB, "pubsub", "2.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::Pattern)),
        "[pattern [pattern ...]]",
        "Stop listening for messages posted to channels matching the given patterns"),
    row("spublish", 3, PUBLISH, ONE, PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::ShardPublish),
        "shardchannel message",
        "Post a message to a shard channel"),
    row("ssubscribe", -2, SUBSCRIBE, ALL, PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::Subscribe(Topic::ShardChannel)),
        "shardchannel [shardchannel ...]",
        "Listen for messages published to the given shard channels"),
    row("sunsubscribe", -1, SUBSCRIBE, ALL, PUBSUB, "pubsub", "7.0.0", PubSub(PubSubVerb::Unsubscribe(Topic::ShardChannel)),
        "[shardchannel [shardchannel ...]]",
        "Stop listening for messages posted to the given shard channels"),
    row("pubsub", -2, &[], NONE, &[], "pubsub", "2.8.0", PubSub(PubSubVerb::Ask),
        "CHANNELS [pattern] | NUMPAT | NUMSUB [channel ...] | SHARDCHANNELS [pattern] | SHARDNUMSUB [shardchannel ...] | HELP",
        "A container for Pub/Sub commands"),
    row("monitor", 1, &["admin", "noscript", "loading", "stale"], NONE, &["admin", "dangerous"], "server", "1.0.0", Monitor,
        "",
        "Listen for all requests received by the server in real time"),
    row("config", -2, &[], NONE, &[], "server", "2.0.0", Config,
        "GET pattern [pattern ...] | SET parameter value [parameter value ...] | RESETSTAT",
        "A container for server configuration commands"),
    row("slowlog", -2, &[], NONE, &[], "server", "2.2.12", SlowLog,
        "GET [count] | LEN | RESET",
        "A container for slow log commands"),
    row("latency", -2, &[], NONE, &[], "server", "2.8.13", Latency,
        "LATEST | HISTORY event | GRAPH event | RESET [event ...] | HISTOGRAM [command ...] | DOCTOR",
        "A container for latency diagnostics commands"),
    row("memory", -2, &[], OF_SUBCOMMAND, &[], "server", "4.0.0", Memory,
        "USAGE key [SAMPLES count] | STATS | DOCTOR | PURGE | MALLOC-STATS",
        "A container for memory diagnostics commands"),
    row("function", -2, &[], NONE, &[], "scripting", "7.0.0", Function,
        "LIST [LIBRARYNAME pattern] [WITHCODE] | FLUSH [ASYNC | SYNC] | DUMP | STATS",
        "A container for function commands; there are no functions"),
    row("debug", -2, &["admin", "noscript", "loading", "stale"], NONE, ADMIN, "server", "1.0.0", Refused(DEBUG),
        "",
        "A container for debugging commands; it is refused"),
    row("shutdown", -1, &["admin", "noscript", "loading", "stale", "no_multi", "allow_busy"], NONE, ADMIN, "server", "1.0.0", Refused(SHUTDOWN),
        "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        "Shut down the server; it is refused"),
    row("swapdb", 3, WRITE_FAST, NONE, &["keyspace", "dangerous"], "server", "4.0.0", Refused(SWAPDB),
        "index1 index2",
        "Swap two databases; it is refused"),
    row("fcall", -3, EVAL, COUNTED, SCRIPTING, "scripting", "7.0.0", Refused(NO_FUNCTION),
        "function numkeys [key ...] [arg ...]",
        "Invoke a function; there are none"),
    row("fcall_ro", -3, EVAL_RO, COUNTED, SCRIPTING, "scripting", "7.0.0", Refused(NO_FUNCTION),
        "function numkeys [key ...] [arg ...]",
        "Invoke a read-only function; there are none"),
    row("auth", -2, GREETING, NONE, CONNECTION, "connection", "1.0.0", Auth,
        "[username] password",
        "Authenticate to the server"),
    row("acl", -2, &[], NONE, &[], "server", "6.0.0", Acl,
        "SETUSER username [rule ...] | GETUSER username | DELUSER username [username ...] | LIST | USERS | WHOAMI | CAT [category] | GENPASS [bits] | DRYRUN username command [arg ...] | LOG [count] | LOAD | SAVE",
        "A container for Access List Control commands"),
    row("reset", 1, GREETING, NONE, CONNECTION, "connection", "6.2.0", Reset,
        "",
        "Reset the connection"),
    row("command", -1, ALWAYS, NONE, CONNECTION, "server", "2.8.13", Commands,
        "[COUNT | LIST | INFO [name ...] | DOCS [name ...]]",
        "Get array of Redis command details"),
    row("multi", 1, TRANSACTION, NONE, &["transaction"], "transactions", "1.2.0", Transaction(Multi),
        "",
        "Start a transaction"),
    row("exec", 1, &["noscript", "loading", "stale", "skip_slowlog"], NONE, &["transaction"], "transactions", "1.2.0", Transaction(Exec),
        "",
        "Execute all commands that were issued after MULTI"),
    row("discard", 1, TRANSACTION, NONE, &["transaction"], "transactions", "2.0.0", Transaction(Discard),
        "",
        "Forget all commands that were issued after MULTI"),
    row("watch", -2, TRANSACTION, ALL, &["transaction"], "transactions", "2.2.0", Transaction(Watch),
        "key [key ...]",
        "Have the next transaction run only if none of the keys is changed before"),
    row("unwatch", 1, TRANSACTION, NONE, &["transaction"], "transactions", "2.2.0", Transaction(Unwatch),
        "",
        "Forget the keys that are watched"),
    row("eval", -3, EVAL, COUNTED, SCRIPTING, "scripting", "2.6.0", Eval(EvalForm { is_by_digest: false, is_read_only: false }),
        "script numkeys [key ...] [arg ...]",
        "Run a Lua script"),
    row("evalsha", -3, EVAL, COUNTED, SCRIPTING, "scripting", "2.6.0", Eval(EvalForm { is_by_digest: true, is_read_only: false }),
        "sha1 numkeys [key ...] [arg ...]",
        "Run a Lua script that is known"),
    row("eval_ro", -3, EVAL_RO, COUNTED, SCRIPTING, "scripting", "7.0.0", Eval(EvalForm { is_by_digest: false, is_read_only: true }),
        "script numkeys [key ...] [arg ...]",
        "Run a Lua script that changes nothing"),
    row("evalsha_ro", -3, EVAL_RO, COUNTED, SCRIPTING, "scripting", "7.0.0", Eval(EvalForm { is_by_digest: true, is_read_only: true }),
        "sha1 numkeys [key ...] [arg ...]",
        "Run a Lua script that is known and changes nothing"),
    row("script", -2, &[], NONE, &[], "scripting", "2.6.0", Script,
        "LOAD script | EXISTS sha1 | FLUSH | KILL | HELP",
        "A container for Lua scripts management commands"),
    row("quit", -1, GREETING, NONE, CONNECTION, "connection", "1.0.0", Quit,
        "",
        "Close the connection"),
    row("time", 1, ALWAYS_FAST, NONE, &[], "server", "2.6.0", Time,
        "",
        "Return the current server time"),
    row("lastsave", 1, ALWAYS_FAST, NONE, ADMIN, "server", "1.0.0", LastSave,
        "",
        "Get the UNIX time stamp of the last successful save to disk"),
    row("role", 1, &["noscript", "loading", "stale", "fast"], NONE, ADMIN, "server", "2.8.12", Role,
        "",
        "Return the role of the instance in the context of replication"),
    row("wait", 3, &["noscript"], NONE, CONNECTION, "generic", "3.0.0", Wait,
        "numreplicas timeout",
        "Wait until replicas have what the connection has written"),
    row("cluster", -2, &[], NONE, &[], "cluster", "3.0.0", Cluster,
        "",
        "A container for cluster commands"),
    row("readonly", 1, ALWAYS_FAST, NONE, CONNECTION, "cluster", "3.0.0", Accept,
        "",
        "Enable read queries for a connection to a cluster replica node"),
    row("readwrite", 1, ALWAYS_FAST, NONE, CONNECTION, "cluster", "3.0.0", Accept,
        "",
        "Disable read queries for a connection to a cluster replica node"),
    smart("ic.locate", control::Verb::Locate, ONE, "key [DIRECT]", "Tell where a value is"),
    smart("ic.open", control::Verb::Open, ONE, "", "Begin a write"),
    smart("ic.commit", control::Verb::Commit, NONE, "", "Make a write a key's value"),
    smart("ic.reserve", control::Verb::Reserve, NONE, "", "Make room for a write"),
    smart("ic.release", control::Verb::Release, NONE, "", "End a read"),
    smart("ic.replace", control::Verb::Replace, NONE, "", "Move a chunk of a write"),
    smart("ic.abort", control::Verb::Abort, NONE, "", "Give a write up"),
    smart("ic.nodes", control::Verb::Nodes, NONE, "", "Describe the pool"),
    row("ic.front", 2, &["readonly", "write", "noscript"], NONE, &[], "infinicache", "", Front,
        "", "Speak for a client"),
    row("ic.refuse", 2, &["noscript", "no_auth"], NONE, &[], "infinicache", "", Refuse,
        "", "Answer with an error of a front"),
    smart("ic.link", control::Verb::Link, NONE, "", "Go over to frames"),
];

/// The command of a name in any case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    spec::find(COMMANDS, name)
}

/// Where in the table a command is, from 1 on.
pub(crate) fn place(spec: &'static Spec) -> usize {
    let bytes = std::ptr::from_ref(spec).addr() - COMMANDS.as_ptr().addr();
    bytes / size_of::<Spec>() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_in_lower_case() {
        for (index, spec) in COMMANDS.iter().enumerate() {
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            let first = COMMANDS.iter().position(|each| each.name == spec.name);
            assert_eq!(first, Some(index), "{}", spec.name);
            assert_eq!(place(spec), index + 1);
        }
    }

    #[test]
    fn each_command_of_smart_clients_is_there_under_its_name() {
        for verb in control::Verb::ALL {
            let name = verb.name().to_ascii_lowercase();
            let spec = COMMANDS.iter().find(|spec| spec.name == name).unwrap();
            assert!(matches!(spec.verb, Smart(_)) && spec.arity == verb.arity());
        }
    }
}
