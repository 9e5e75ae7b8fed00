//! Simulated clients. Each sends one command at a time to the proxy that it is connected to.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use infinicache_client::{Client, ErrorKind, PutOptions};
use infinicache_host::simulation::{Process, range};
use infinicache_remote::LeaderClient;
use redis_protocol::resp2::types::BytesFrame;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tracing::info;

use crate::{
    attributes,
    draw::{chance, pick},
    history::{Completion, Invocation, now},
    mirror,
    redis::Redis,
    s3,
    scenario::Directed,
    successor,
    swarm::{CommandKind, Theme},
    values::{bytes_of, id_of, value_id},
    world::{Run, World, client_address},
};

/// Maximum number of keys that the clients contend on.
pub(crate) const KEYS: u8 = 3;
/// Number of additional keys, whose values create memory pressure.
pub(crate) const FILLERS: u8 = 12;
const CLIENTS: u32 = 4;
/// The IDs of the clients that act as mirrors.
const MIRRORS: [u32; 2] = [CLIENTS + 2, CLIENTS + 3];

/// A proxy ID that matches whichever proxy runs the command.
const ANY: u32 = u32::MAX;

/// Timeout for connecting and for each command.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The TTL that stands in for no expiry, in milliseconds: a hundred years.
const NEVER: u64 = 3_200_000_000_000;

/// The key that a batch writes beside the checked one.
const NEIGHBOR: &str = "neighbor";

/// The protocol that a client uses.
enum Transport {
    Redis(Redis),
    /// The Rust client library.
    Library(Box<Client>),
    /// The client that gateways use, which knows attributes.
    Remote(LeaderClient),
    /// The address of an S3 gateway.
    S3(SocketAddr),
}

/// Starts all clients, plus one that fills the cache if nodes have little memory.
pub(crate) fn start(world: &Arc<World>) -> Vec<JoinHandle<()>> {
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|id| process(id).spawn(run_client(world.clone(), id)))
        .collect();
    if world.swarm.node_memory < 2 << 20 {
        clients.push(process(CLIENTS).spawn(fill(world.clone(), CLIENTS)));
    }
    if world.has_gateway && world.swarm.theme != Theme::IdlePool {
        clients.extend(MIRRORS.map(|id| process(id).spawn(mirror::run(world.clone()))));
    }
    clients
}

pub(crate) fn process(id: u32) -> Process {
    Process::new(format!("client {id}"), client_address(id), 0)
}

/// Returns the process of an extra client, used for checks and directed commands.
pub(crate) fn reader() -> Process {
    process(CLIENTS + 1)
}

/// Sends random commands until the fault phase ends.
async fn run_client(world: Arc<World>, id: u32) {
    let mut connection = None;
    while now() < world.fault_phase() {
        sleep(Duration::from_millis(range(1, world.swarm.pace))).await;
        let key = range(0, world.swarm.keys.into()) as u8;
        let after = if chance(world.swarm.expiring) {
            range(100, 10_000)
        } else {
            0
        };
        let set = |if_absent| Invocation::Set {
            key,
            value: 0,
            if_absent,
            after,
        };
        let command = match world.swarm.commands.pick() {
            CommandKind::Get => Invocation::Get { key },
            CommandKind::Set => set(false),
            CommandKind::SetIfAbsent => set(true),
            CommandKind::Delete => Invocation::Delete { key },
            CommandKind::Expire => Invocation::Expire {
                key,
                after: match range(0, 3) {
                    0 => 0,
                    _ => range(100, 20_000),
                },
            },
        };
        ask(&world, id, &mut connection, command).await;
    }
}

/// Writes large values under many keys.
async fn fill(world: Arc<World>, id: u32) {
    let mut connection = None;
    while now() < world.fault_phase() {
        sleep(Duration::from_millis(range(1, 1_000))).await;
        let key = KEYS + range(0, FILLERS.into()) as u8;
        let command = if chance(70) {
            Invocation::Set {
                key,
                value: 0,
                if_absent: false,
                after: 0,
            }
        } else if world.swarm.is_elastic {
            Invocation::Delete { key }
        } else {
            Invocation::Get { key }
        };
        ask(&world, id, &mut connection, command).await;
    }
}

/// Sends one command to `run` on a new connection, concurrently with the caller.
pub(crate) fn spawn_command(
    world: &Arc<World>,
    run: &Run,
    command: Invocation,
) -> JoinHandle<Completion> {
    let (world, run) = (world.clone(), run.clone());
    reader().spawn(async move {
        let connecting = timeout(CLIENT_TIMEOUT, Redis::connect(run.redis()));
        let Ok(Ok(redis)) = connecting.await else {
            return Completion::Failed;
        };
        let mut connection = Some(connected(&world, Transport::Redis(redis), &run));
        ask(&world, CLIENTS + 1, &mut connection, command).await
    })
}

/// Sends one command to the S3 gateway of `run`, concurrently with the caller.
pub(crate) fn spawn_s3_command(
    world: &Arc<World>,
    run: &Run,
    command: Invocation,
) -> JoinHandle<Completion> {
    let mut connection = Some(connected(world, Transport::S3(run.s3()), run));
    let world = world.clone();
    reader().spawn(async move { ask(&world, CLIENTS + 1, &mut connection, command).await })
}

/// A client connection and the ID of its proxy.
pub(crate) struct Connected(Transport, u32);

fn connected(world: &World, speaks: Transport, to: &Run) -> Connected {
    // With replicas, the command may run on any proxy.
    let run = if world.has_replicas() { ANY } else { to.id };
    Connected(speaks, run)
}

/// Connects to `run` with the Rust client library.
pub(crate) async fn library(world: &World, run: &Run) -> Option<Connected> {
    let client = Client::connect([run.redis().to_string()]).await.ok()?;
    Some(connected(world, Transport::Library(Box::new(client)), run))
}

/// Sends one command and records its outcome in the history.
pub(crate) async fn ask(
    world: &World,
    id: u32,
    connection: &mut Option<Connected>,
    command: Invocation,
) -> Completion {
    let Some(Connected(speaks, run)) = connect(world, connection).await else {
        return Completion::Failed;
    };
    let mut command = match speaks {
        Transport::S3(_) if world.directed.is_none() => s3::adapt(world, command),
        _ => command,
    };
    let operation = world.history().ask(command, *run, now());
    // Derive the value from the operation ID, so that every value is unique.
    if let Invocation::Set { value, .. } | Invocation::Replace { value, .. } = &mut command {
        *value = value_id(operation, world.swarm.sizes.pick());
    }
    world.history().set_command(operation, command);
    info!("client {id} sends operation {operation} to proxy {run}: {command:?}");
    let asking = async {
        match speaks {
            Transport::Redis(redis) if world.swarm.renamed > 0 && chance(world.swarm.renamed) => {
                over_another_key(world, redis, command).await
            }
            Transport::Redis(redis) => over_redis(world, redis, command).await,
            Transport::Library(library) => over_library(world, library, command).await,
            Transport::S3(gateway) => s3::run(world, *gateway, command).await,
            Transport::Remote(leader) => over_remote(world, leader, command).await,
        }
    };
    let asked = timeout(CLIENT_TIMEOUT, asking).await;
    let answer = asked.unwrap_or(Ok(Completion::Unknown));
    let answer = answer.unwrap_or_else(|text| {
        world.violation(text);
        Completion::Unknown
    });
    info!("client {id} completes operation {operation}: {answer:?}");
    // Without a reply the connection is out of sync and must be dropped. After an error, the client
    // usually tries another proxy.
    let is_lost = answer == Completion::Unknown;
    // An S3 client has no session, and changes its proxy and its protocol more often.
    let moves_on = world.has_gateway && chance(15);
    if is_lost
        || moves_on
        || (matches!(answer, Completion::Failed | Completion::Unsure) && chance(70))
    {
        *connection = None;
    }
    world.history().answer(operation, command, answer, now());
    successor::check_recovery(world, command.key());
    answer
}

async fn connect<'a>(
    world: &World,
    connection: &'a mut Option<Connected>,
) -> Option<&'a mut Connected> {
    if connection.is_none() {
        let runs: Vec<_> = world.state().runs.values().cloned().collect();
        let run = if chance(if world.has_follower_uploads { 10 } else { 60 }) {
            world.leader()
        } else {
            pick(&runs)
        }?;
        // After a failover, a follower may store the value of a Redis `SET` a second time, which
        // changes its ETag. So S3 clients share their keys with Redis clients only without replicas.
        let allows_redis = !(world.has_gateway && world.has_replicas());
        *connection = if world.has_gateway && chance(80) {
            Some(connected(world, Transport::S3(run.s3()), &run))
        } else if world.has_attributes && chance(65) {
            let leader = timeout(CLIENT_TIMEOUT, attributes::connect(&run)).await;
            Some(connected(world, Transport::Remote(leader.ok()??), &run))
        } else if chance(70) && allows_redis {
            let redis = timeout(CLIENT_TIMEOUT, Redis::connect(run.redis())).await;
            Some(connected(world, Transport::Redis(redis.ok()?.ok()?), &run))
        } else {
            library(world, &run).await
        };
    }
    connection.as_mut()
}

async fn over_redis(
    world: &World,
    redis: &mut Redis,
    command: Invocation,
) -> Result<Completion, String> {
    let key = world.key(command.key());
    let key = key.as_bytes();
    let asked = match command {
        Invocation::Get { .. } => redis.ask(&[b"GET", key]).await,
        Invocation::Set {
            value,
            if_absent,
            after,
            ..
        } => {
            let (value, after) = (bytes_of(value), after.to_string());
            let mut words: Vec<&[u8]> = vec![b"SET", key, &value];
            if if_absent {
                words.push(b"NX");
            }
            if after != "0" {
                words.extend([&b"PX"[..], after.as_bytes()]);
            }
            redis.ask(&words).await
        }
        Invocation::Replace { .. } => unreachable!("only S3 clients send this"),
        Invocation::Delete { .. } => delete(world, redis, key).await,
        Invocation::Expire { after, .. } => {
            let after = if after == 0 { NEVER } else { after }.to_string();
            redis.ask(&[b"PEXPIRE", key, after.as_bytes()]).await
        }
    };
    let Ok(reply) = asked else {
        return Ok(Completion::Unknown);
    };
    Ok(match (reply, command) {
        (BytesFrame::Error(text), Invocation::Get { .. }) => refusal(&text, Completion::Failed),
        (BytesFrame::Error(text), _) => refusal(&text, Completion::Unsure),
        (BytesFrame::BulkString(value), Invocation::Get { .. }) => {
            Completion::Value(id_of(&value)?)
        }
        (BytesFrame::Null, Invocation::Get { .. } | Invocation::Delete { .. }) => {
            Completion::Absent
        }
        (BytesFrame::BulkString(_), Invocation::Delete { .. }) => Completion::Done,
        (BytesFrame::SimpleString(_), Invocation::Delete { .. }) => Completion::Deleted,
        (BytesFrame::Null, Invocation::Set { .. }) => Completion::Refused,
        (BytesFrame::SimpleString(_), Invocation::Set { .. }) => Completion::Done,
        (BytesFrame::Integer(0), _) => Completion::Absent,
        (BytesFrame::Integer(1), _) => Completion::Done,
        (reply, _) => return Err(format!("unexpected reply to {command:?}: {reply:?}")),
    })
}

/// Sends one of the commands that delete `key`.
async fn delete(world: &World, redis: &mut Redis, key: &[u8]) -> io::Result<BytesFrame> {
    let form = match world.directed {
        None => range(0, 8),
        // It has no other keys, so it can flush too.
        Some(Directed::RetriedChange) => range(4, 10),
        Some(_) => 0,
    };
    let words: &[&[u8]] = match form {
        0..5 => &[b"DEL", key],
        5 => &[b"GETDEL", key],
        6 => &[b"GETEX", key, b"PXAT", b"1"],
        7 => &[b"PEXPIRE", key, b"0"],
        8 => &[b"FLUSHDB"],
        _ => &[b"FLUSHDB", b"ASYNC"],
    };
    redis.ask(words).await
}

/// Sets a value under a private key, then renames or copies it to the target key. For the target
/// this is equivalent to a `SET`, unless the value is removed in between.
async fn over_another_key(
    world: &World,
    redis: &mut Redis,
    command: Invocation,
) -> Result<Completion, String> {
    let Invocation::Set {
        key,
        value,
        if_absent,
        after,
    } = command
    else {
        return over_redis(world, redis, command).await;
    };
    let (key, other, after) = (world.key(key), format!("other {value}"), after.to_string());
    world.state().other_keys.push(other.clone());
    let (key, other, bytes) = (key.as_bytes(), other.as_bytes(), bytes_of(value));
    let mut words: Vec<&[u8]> = vec![b"SET", other, &bytes];
    if after != "0" {
        words.extend([&b"PX"[..], after.as_bytes()]);
    }
    match redis.ask(&words).await {
        Ok(BytesFrame::SimpleString(_)) => {}
        Ok(_) => return Ok(Completion::Failed),
        Err(_) => return Ok(Completion::Unknown),
    }
    let is_renamed = chance(50);
    let words: &[&[u8]] = match (is_renamed, if_absent) {
        (true, false) => &[b"RENAME", other, key],
        (true, true) => &[b"RENAMENX", other, key],
        (false, false) => &[b"COPY", other, key, b"REPLACE"],
        (false, true) => &[b"COPY", other, key],
    };
    let answer = match redis.ask(words).await {
        Ok(BytesFrame::SimpleString(_) | BytesFrame::Integer(1)) => Completion::Done,
        Ok(BytesFrame::Integer(0)) if is_renamed => Completion::Refused,
        // The source may be missing, or the target may exist.
        Ok(BytesFrame::Integer(0)) => Completion::Failed,
        Ok(BytesFrame::Error(text)) if text.contains("no such key") => Completion::Failed,
        Ok(BytesFrame::Error(text)) => refusal(&text, Completion::Unsure),
        Ok(reply) => {
            return Err(format!(
                "unexpected reply to {command:?} as {words:?}: {reply:?}"
            ));
        }
        Err(_) => Completion::Unknown,
    };
    if answer == Completion::Done
        && is_renamed
        && let Ok(BytesFrame::BulkString(_)) = redis.ask(&[b"GET", other]).await
    {
        return Err(format!(
            "{command:?}: the old key still exists after RENAME"
        ));
    }
    Ok(answer)
}

async fn over_library(
    world: &World,
    library: &Client,
    command: Invocation,
) -> Result<Completion, String> {
    let key = world.key(command.key());
    let answered = match command {
        Invocation::Get { .. } => match read(library, &key).await {
            Ok(value) => return Ok(Completion::Value(id_of(&value)?)),
            Err(error) => Err(error),
        },
        Invocation::Set {
            value,
            if_absent,
            after,
            ..
        } => {
            let mut options = PutOptions::default();
            if if_absent {
                options = options.if_absent();
            }
            if after > 0 {
                options = options.ttl(Duration::from_millis(after));
            }
            let put = if chance(70) {
                library.put_with(&key, bytes_of(value), options).await
            } else {
                let mut batch = vec![(key.as_str(), bytes_of(value))];
                if world.directed.is_none() {
                    // A second write makes the leader run their commands concurrently.
                    world.add_other_key(NEIGHBOR);
                    batch.push((NEIGHBOR, NEIGHBOR.into()));
                }
                library.put_many_with(batch, options).await.remove(0)
            };
            put.map(|_| true)
        }
        Invocation::Replace { .. } => unreachable!("only S3 clients send this"),
        Invocation::Delete { .. } => library.delete(&key).await,
        Invocation::Expire { after, .. } => {
            let after = if after == 0 { NEVER } else { after };
            library.expire(&key, Duration::from_millis(after)).await
        }
    };
    Ok(match answered {
        Ok(true) => Completion::Done,
        Ok(false) => Completion::Absent,
        Err(error) => match error.kind() {
            ErrorKind::NotFound => Completion::Absent,
            ErrorKind::PreconditionFailed => Completion::Refused,
            ErrorKind::OutcomeUnknown => Completion::Unknown,
            // The library guarantees that nothing has changed.
            _ => Completion::Failed,
        },
    })
}

async fn over_remote(
    world: &World,
    leader: &LeaderClient,
    command: Invocation,
) -> Result<Completion, String> {
    let key = world.key(command.key());
    let key = key.as_bytes();
    let existed = match command {
        Invocation::Get { .. } => {
            return Ok(match attributes::read(leader, key).await {
                Ok(Some((bytes, found))) => {
                    let id = id_of(&bytes)?;
                    attributes::check(world, "a read", id, found.as_ref());
                    Completion::Value(id)
                }
                Ok(None) => Completion::Absent,
                Err(_) => Completion::Failed,
            });
        }
        Invocation::Set {
            value,
            if_absent,
            after,
            ..
        } => {
            let value = (value, bytes_of(value).into());
            return Ok(
                match attributes::write(world, leader, key, value, (if_absent, after)).await {
                    Ok(Ok(true)) => Completion::Done,
                    Ok(Ok(false)) => Completion::Refused,
                    Ok(Err(_)) => Completion::Unknown,
                    Err(_) => Completion::Failed,
                },
            );
        }
        Invocation::Replace { .. } => unreachable!("only S3 clients send this"),
        Invocation::Delete { .. } => {
            let deleted = leader.control().delete([key.to_vec().into()]).await;
            deleted.map(|count| count > 0)
        }
        Invocation::Expire { after, .. } => {
            let after = Duration::from_millis(if after == 0 { NEVER } else { after });
            leader.control().expire(key, after).await
        }
    };
    Ok(match existed {
        Ok(true) => Completion::Done,
        Ok(false) => Completion::Absent,
        Err(_) => Completion::Unknown,
    })
}

/// Reads a value with one of the library's methods.
async fn read(library: &Client, key: &str) -> Result<Vec<u8>, infinicache_client::Error> {
    Ok(match range(0, 4) {
        0 => library.get(key).await?.into(),
        1 => library.open(key).await?.bytes().await?.into(),
        2 => library.get_many([key, key]).await.remove(1)?.into(),
        _ => {
            let mut buffer = vec![0; 1_400_000];
            let length = library.read_into(key, &mut buffer).await?;
            buffer.truncate(length);
            buffer
        }
    })
}

/// Returns `Failed` if the error guarantees that nothing changed, and `otherwise` if not.
fn refusal(text: &str, otherwise: Completion) -> Completion {
    // These fragments must match the proxy's error texts, or the checker becomes more lenient.
    let says_so = [
        "recovering its keys from the nodes",
        "to confirm that this proxy is the leader",
        "OOM",
        "the key is unchanged",
    ];
    if says_so.iter().any(|it| text.contains(it)) {
        Completion::Failed
    } else {
        otherwise
    }
}
