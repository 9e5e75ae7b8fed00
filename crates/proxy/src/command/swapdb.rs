//! ```text
//! SWAPDB index1 index2
//! ```
//!
//! Members keep the number of its database with each value. So each value is moved as `MOVE` does it,
//! while all keys of both databases are held: others see the swap as a whole.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::{sync::Mutex, time};

use super::{
    arguments::integer,
    error_reply::{Answer, ErrorReply},
    rename::Movable,
    reply::ok,
    select,
    store::Store,
};
use crate::database::Database;

/// Most bytes of keys, each of which counts [`PER_KEY`] more than it is long: about 100,000 short ones.
const MOST: usize = 32 << 20;
const PER_KEY: usize = 256;

/// Keys that are looked for in one go, and that are swapped at the same time.
const SOME: usize = 1_000;
const AT_ONCE: usize = 16;

/// How long keys are waited for. Within a transaction some are held already, for which those may wait
/// that hold the others.
const PATIENCE: Duration = Duration::from_secs(5);

/// One swap at a time takes that memory.
static IN_TURN: Mutex<()> = Mutex::const_new(());

const TOO_MANY: ErrorReply =
    ErrorReply::text("ERR too many keys for SWAPDB, which moves each value");
const IN_USE: ErrorReply = ErrorReply::text("TRYAGAIN keys of these databases are in use");

pub(super) async fn run<S: Store>(store: &S, args: &[Bytes]) -> Answer {
    let [one, other] = parse(args)?;
    if one == other {
        return Ok(ok());
    }
    let holding = async { (IN_TURN.lock().await, hold(store, [one, other]).await) };
    let (_turn, held) = time::timeout(PATIENCE, holding).await.map_err(|_| IN_USE)?;
    let (store, keys) = held?;
    let (here, there) = (store.select(one), store.select(other));
    for keys in keys.chunks(AT_ONCE) {
        let swapped = join_all(keys.iter().map(|key| swap(&here, &there, key))).await;
        swapped.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(ok())
}

fn parse(args: &[Bytes]) -> Result<[Database; 2], ErrorReply> {
    let texts = ["ERR invalid first DB index", "ERR invalid second DB index"];
    for (index, text) in args[1..].iter().zip(texts) {
        if !integer(index).is_ok_and(|index| i32::try_from(index).is_ok()) {
            return Err(ErrorReply::text(text));
        }
    }
    Ok([select::database(&args[1])?, select::database(&args[2])?])
}

/// The keys of either database, and the store with them held in both.
async fn hold<S: Store>(
    store: &S,
    databases: [Database; 2],
) -> Result<(S, Vec<Bytes>), ErrorReply> {
    let (mut store, mut keys) = (store.clone(), BTreeSet::new());
    // Twice: clients that have made keys meanwhile may have seen the databases as they were.
    for _ in 0..2 {
        for database in databases {
            add_keys(&store.select(database), &mut keys).await?;
        }
        let in_both = |key: &Bytes| databases.map(|database| (database, key.clone()));
        let places: Vec<_> = keys.iter().flat_map(in_both).collect();
        store = store.hold_all(&places).await;
    }
    Ok((store, keys.into_iter().collect()))
}

async fn add_keys(store: &impl Store, keys: &mut BTreeSet<Bytes>) -> Result<(), ErrorReply> {
    let weight = |key: &Bytes| key.len() + PER_KEY;
    let (mut bytes, mut cursor) = (keys.iter().map(weight).sum::<usize>(), 0);
    loop {
        let (found, next) = store.scan(cursor, SOME).await?;
        let new = found.iter().filter(|&key| keys.insert(key.clone()));
        bytes += new.map(weight).sum::<usize>();
        if bytes > MOST {
            return Err(TOO_MANY);
        }
        if next == 0 {
            return Ok(());
        }
        cursor = next;
        tokio::task::yield_now().await;
    }
}

/// Gives a key in each of two databases the value that it has in the other.
async fn swap<S: Store>(here: &S, there: &S, key: &Bytes) -> Result<(), ErrorReply> {
    let mut moves = [
        (Movable::find(here, key).await?, there),
        (Movable::find(there, key).await?, here),
    ];
    // A value is written before it is deleted.
    moves.sort_by_key(|(value, _)| value.is_none());
    for (value, to) in moves {
        match value {
            Some(value) => value.write(to, key).await?,
            None => {
                to.delete(key).await?;
            }
        }
    }
    Ok(())
}
