//! ```text
//! MSET key value [key value ...]
//! MSETNX key value [key value ...]
//! MSETEX numkeys key value [key value ...] [NX | XX]
//!     [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]
//! ```
//!
//! Sets all keys, or none if the condition fails: `MSETNX` and `NX` require that no key exists, and
//! `XX` that all do. The change is atomic unless a value cannot be stored, in which case the values
//! already stored remain and the reply is an error. Large values are streamed into the cache as
//! they arrive, and all are committed at the end.

use std::iter;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_cache::{Keyspace, Upload};
use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_engine::{Condition, WriteOptions};
use infinicache_host::hash::HashMap;
use infinicache_resp::{ClientMemory, Command, ITEM_COST, MemoryClaim};
use infinicache_wire::write_options::WriteOptionsError;
use redis_protocol::resp2::types::BytesFrame;

use super::set_options::with_absolute_expiry;
use crate::{
    arguments::{integer, key},
    dispatch::{
        large_keys,
        outcome::{Done, Outcome},
    },
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
    table::spec::MSetForm,
    value::body::Body,
};

/// The maximum number of values stored concurrently.
const MAX_CONCURRENT: usize = 256;

/// The maximum bytes of small values that a long command buffers, so repeated keys cost no upload.
const MAX_BUFFERED_BYTES: usize = 8 << 20;

/// The latest value received for a key, not yet committed.
enum Pending {
    Kept(Bytes),
    Uploaded(Upload),
}

impl MSetForm {
    /// Returns the argument index of the first key.
    fn first(self) -> usize {
        match self {
            Self::Options => 2,
            Self::Always | Self::IfAbsent => 1,
        }
    }

    /// Returns the number of keys in a command of `count` arguments, of which `args` have been
    /// read.
    fn keys(self, name: &str, args: &[Bytes], count: usize) -> Result<usize, ErrorReply> {
        if self != Self::Options {
            let is_odd = !count.is_multiple_of(2);
            return is_odd
                .then_some(count / 2)
                .ok_or_else(|| ErrorReply::arity(name));
        }
        let keys = args.get(1).and_then(|arg| integer(arg).ok());
        let keys = keys.and_then(|keys| i32::try_from(keys).ok());
        let keys = keys.filter(|keys| *keys > 0);
        let keys = keys.ok_or(ErrorReply::text("ERR invalid numkeys value"))? as usize;
        if keys > (count - 2) / 2 {
            return Err(ErrorReply::text("ERR wrong number of key-value pairs"));
        }
        Ok(keys)
    }

    /// Parses the options that follow the key-value pairs.
    fn write_options(
        self,
        name: &str,
        options: &[Bytes],
        now: u64,
    ) -> Result<WriteOptions, ErrorReply> {
        let write_options = WriteOptions::parse(options)
            .and_then(|write_options| with_absolute_expiry(write_options, now));
        let mut write_options = write_options.map_err(|error| match error {
            WriteOptionsError::ExpireTime => ErrorReply::expire_time(name),
            other => other.into(),
        })?;
        if write_options.previous {
            return Err(ErrorReply::SYNTAX);
        }
        if self == Self::IfAbsent {
            write_options.condition = Some(Condition::Absent);
        }
        Ok(write_options)
    }

    fn answer(self, is_stored: bool) -> BytesFrame {
        match self {
            Self::Always => ok(),
            Self::IfAbsent | Self::Options => BytesFrame::Integer(is_stored.into()),
        }
    }
}

pub(crate) async fn run(keyspace: &Keyspace, name: &str, form: MSetForm, args: &[Bytes]) -> Answer {
    let count = form.keys(name, args, args.len())?;
    let (pairs, options) = args[form.first()..].split_at(count * 2);
    let write_options = form.write_options(name, options, keyspace.now())?;
    // If a key is repeated, the last value wins.
    let mut values = HashMap::default();
    for [name, value] in pairs.as_chunks().0 {
        values.insert(key(name)?.clone(), Pending::Kept(value.clone()));
    }
    Ok(form.answer(store_all(keyspace, values, write_options).await?))
}

/// Stores all values, or none if their condition does not hold. Returns whether it stored them.
async fn store_all(
    keyspace: &Keyspace,
    values: HashMap<Bytes, Pending>,
    write_options: WriteOptions,
) -> Result<bool, ErrorReply> {
    let keys: Vec<Bytes> = values.keys().cloned().collect();
    let keyspace = keyspace.hold(&keys).await;
    let Some(write_options) = check_condition(&keyspace, &keys, write_options).await? else {
        return Ok(false);
    };
    let put = |(key, value): (Bytes, Pending)| {
        let keyspace = &keyspace;
        async move {
            match value {
                Pending::Kept(bytes) => keyspace.put(&key, bytes, write_options).await.map(drop),
                Pending::Uploaded(upload) => {
                    keyspace.commit(upload, &write_options).await.map(drop)
                }
            }
        }
    };
    stream::iter(values)
        .map(put)
        .buffer_unordered(MAX_CONCURRENT)
        .try_collect::<()>()
        .await?;
    Ok(true)
}

/// Checks that all keys may be written and satisfy the condition. Returns the write options without
/// the condition, or `None` if it fails.
async fn check_condition(
    keyspace: &Keyspace,
    keys: &[Bytes],
    write_options: WriteOptions,
) -> Result<Option<WriteOptions>, ErrorReply> {
    for key in keys {
        keyspace.admit(key).await?;
    }
    if write_options.condition.is_some() {
        let found = keyspace.find_all(keys).await?;
        if !found
            .iter()
            .all(|value| write_options.condition_holds(value.is_some()))
        {
            return Ok(None);
        }
    }
    Ok(Some(WriteOptions {
        condition: None,
        ..write_options
    }))
}

/// The values of a command that is too long to buffer.
#[derive(Default)]
struct Values {
    by_key: HashMap<Bytes, Pending>,
    /// Pairs that were received, including repeated keys, and the bytes of their values.
    count: usize,
    size: u64,
    /// Memory that the kept values take.
    kept: usize,
    claim: MemoryClaim,
}

impl Values {
    /// Returns whether there is memory to keep a value, and counts it if so.
    fn reserve(&mut self, key: &[u8], value: &[u8], memory: &ClientMemory) -> bool {
        let kept = self.kept + kept_cost(key, value);
        let fits = kept <= MAX_BUFFERED_BYTES && self.claim.grow_to(memory, kept);
        if fits {
            self.kept = kept;
        }
        fits
    }

    /// Sets the value of a key. Dropping an earlier one aborts its upload.
    fn insert(&mut self, key: &[u8], value: Pending, size: u64) {
        self.count += 1;
        self.size += size;
        // A copy, or the key would keep its read buffer alive.
        let earlier = self.by_key.insert(Bytes::copy_from_slice(key), value);
        if let Some(Pending::Kept(earlier)) = earlier {
            self.kept -= kept_cost(key, &earlier);
        }
    }
}

fn kept_cost(key: &[u8], value: &[u8]) -> usize {
    2 * ITEM_COST + key.len() + value.len()
}

/// The received but uncommitted values of an `MSET`.
pub(crate) struct ReceivedMSet {
    values: Values,
    write_options: WriteOptions,
    form: MSetForm,
}

impl ReceivedMSet {
    /// Returns the keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.values.by_key.keys()
    }

    /// Reconstructs the command for ACL checks, with empty values and without options.
    pub(crate) fn call(&self, name: &'static str) -> Vec<Bytes> {
        let count = self.values.by_key.len().to_string();
        let count = (self.form == MSetForm::Options).then(|| Bytes::from(count));
        let pairs = self.keys().flat_map(|key| [key.clone(), Bytes::new()]);
        iter::once(name.into()).chain(count).chain(pairs).collect()
    }

    /// Commits the values. `keyspace` may already hold the locks of their keys.
    pub(crate) async fn commit(self, keyspace: &Keyspace) -> Outcome {
        let stored = store_all(keyspace, self.values.by_key, self.write_options).await;
        let answer = stored.map(|is_stored| self.form.answer(is_stored).into());
        Outcome::Done(Done {
            moved: self.values.size,
            ..Done::answered(answer)
        })
    }
}

/// Receives the values that are still in the socket. The inner error is the reply to send.
///
/// # Errors
///
/// Fails if the connection is no longer usable.
pub(crate) async fn receive<R: Input, W: Output>(
    keyspace: &Keyspace,
    connection: &mut Connection<R, W>,
    name: &str,
    form: MSetForm,
    command: Command,
) -> Result<Result<ReceivedMSet, ErrorReply>, Error> {
    let refused = match form.keys(name, &command.args, command.count) {
        Ok(count) => match receive_all(keyspace, connection, name, form, command, count).await? {
            Ok(received) => return Ok(Ok(received)),
            Err(refused) => refused,
        },
        Err(refused) => refused,
    };
    // If the failure came from the connection, this returns that error.
    connection.discard_rest().await?;
    Ok(Err(refused))
}

async fn receive_all<R: Input, W: Output>(
    keyspace: &Keyspace,
    connection: &mut Connection<R, W>,
    name: &str,
    form: MSetForm,
    command: Command,
    keys: usize,
) -> Result<Result<ReceivedMSet, ErrorReply>, Error> {
    // As with `SET`, two trailing arguments are most likely an expiry.
    let is_blind = match form {
        MSetForm::Options => matches!(command.count - 2 - keys * 2, 0 | 2),
        _ => form == MSetForm::Always,
    };
    let (mut values, memory) = (Values::default(), connection.limits().memory.clone());
    let mut args = command.args.into_iter();
    // Skip the arguments before the first key.
    args.by_ref().take(form.first()).for_each(drop);
    let (mut large, mut reference) = (command.large, command.reference);
    loop {
        // The key of the pending large value; `None` if the large argument is not a value.
        let mut large_value_key = None;
        while values.count < keys
            && let Some(arg) = args.next()
        {
            if let Err(refused) = key(&arg) {
                return Ok(Err(refused));
            }
            let Some(value) = args.next() else {
                large_value_key = Some(arg);
                break;
            };
            let size = value.len() as u64;
            let is_small = size == 0 || keyspace.is_small(size);
            let pending = if is_small && values.reserve(&arg, &value, &memory) {
                Pending::Kept(Bytes::copy_from_slice(&value))
            } else {
                match keyspace.upload(&arg, size, is_blind, value).await {
                    Ok(upload) => Pending::Uploaded(upload),
                    Err(error) => return Ok(Err(error.into())),
                }
            };
            values.insert(&arg, pending, size);
        }
        let Some(length) = large else {
            let options: Vec<Bytes> = args.collect();
            return Ok(form
                .write_options(name, &options, keyspace.now())
                .map(|write_options| ReceivedMSet {
                    values,
                    write_options,
                    form,
                }));
        };
        let Some(large_value_key) = large_value_key else {
            if values.count == keys {
                return Ok(Err(ErrorReply::SYNTAX));
            }
            let key = Command {
                large,
                reference,
                ..Command::default()
            };
            match large_keys::take_one(connection, key).await? {
                Ok(taken) => {
                    args = taken.args.into_iter();
                    (large, reference) = (taken.large, taken.reference);
                }
                Err(refused) => return Ok(Err(refused)),
            }
            continue;
        };
        let source = Body::new(connection.value(), reference.as_ref());
        match keyspace
            .upload(&large_value_key, length, is_blind, source)
            .await
        {
            Ok(upload) => values.insert(&large_value_key, Pending::Uploaded(upload), length),
            Err(error) => return Ok(Err(error.into())),
        }
        let rest = connection.rest().await?;
        // A large value is followed by another key or by an option.
        args = rest.args.into_iter();
        (large, reference) = (rest.large, rest.reference);
    }
}
