//! Executes one invocation of a script.
//!
//! The script runs on its own thread because it may compute for a long time. It sends each command
//! to the client's task, which owns the keyspace:
//!
//! ```text
//! task    ─ script ─▶ thread
//!         ◀─ command ─       once per call
//!          ─ reply ──▶
//!         ◀─ result ──
//! ```

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use infinicache_cache::{Database, Keyspace, ScriptTurn, key_changes};
use infinicache_host::{clock, hash::HashSet, task};
use infinicache_script::{HostRequest, Script, Stop};
use redis_protocol::resp2::types::BytesFrame;
use tokio::{
    sync::{mpsc, oneshot},
    time,
};

use super::super::script::library::{BUSY, MAX_WAIT, Running};
use crate::{
    acl::{demand::AccessRequest, denials::Context},
    dispatch::{
        admission,
        admission::Caller,
        call::Call,
        named_keys::named_keys,
        outcome::{Done, Outcome, ToSend},
        pipeline,
    },
    error_reply::{Answer, ErrorReply},
    notify::monitors::MonitoredCommand,
    session::{Client, ServerContext, presence::Presence, reply::Reply},
    table,
    table::spec::{Spec, Verb, arity_allows},
    value::{read, read::Reading},
};

/// The time limit for a script, including its commands. Other clients wait for its keys.
const TIME_LIMIT: Duration = Duration::from_secs(5);

const TOO_LONG: &str = "ERR Error running script: it took longer than 5 seconds.";

/// The memory limit for the locks on a script's undeclared keys, and the overhead per lock.
const LOCK_MEMORY: usize = 64 << 20;
const LOCK_OVERHEAD: usize = 256;

/// The size of the largest value that a script can read.
const MAX_VALUE_BYTES: u64 = 16 << 20;

/// A request from a script, and the channel for its reply.
type ScriptRequest = (HostRequest, oneshot::Sender<BytesFrame>);

/// A script with its keys and arguments.
pub(super) struct Invocation<'a> {
    pub(super) script: Script,
    pub(super) is_read_only: bool,
    /// True if the script may run `denyoom` commands.
    pub(super) may_take_memory: bool,
    pub(super) keys: &'a [Bytes],
    pub(super) args: &'a [Bytes],
}

impl Invocation<'_> {
    /// Runs the script with its keys locked.
    pub(super) async fn run(self, call: Call<'_>) -> Answer {
        let Call {
            state,
            keyspace,
            client,
            presence,
            ..
        } = call;
        let turn = match client.context {
            // `EXEC` has taken the turn together with its keys.
            Context::Transaction => ScriptTurn::Concurrent,
            _ => state.scripts.turn(&self.script),
        };
        let declared = self
            .keys
            .iter()
            .map(|key| (keyspace.database(), key.clone()));
        let declared: Vec<_> = declared.collect();
        // Locks first: scripts that wait for their turn must not take the threads of others.
        let waiting = async {
            let keyspace = keyspace.isolate(&declared, turn).await;
            (keyspace, state.scripts.slots.clone().acquire_owned().await)
        };
        let Ok((mut keyspace, Ok(slot))) = time::timeout(MAX_WAIT, waiting).await else {
            return Err(BUSY);
        };
        let deadline = clock::now() + TIME_LIMIT;
        let running = state.scripts.begin();
        // Stop the script if this future is dropped.
        let _guard = StopOnDrop(running.stop.clone());
        let (asking, mut asked) = mpsc::channel::<ScriptRequest>(1);
        let (stop, keys, args) = (running.stop.clone(), self.keys.to_vec(), self.args.to_vec());
        let script = self.script;
        let thread = task::spawn_blocking(move || {
            let ask = |question| ask(&asking, question);
            let answer = infinicache_script::run(&script, &keys, &args, &stop, ask);
            drop(slot);
            answer
        });
        let mut commands = Commands {
            state,
            client: Client {
                context: Context::Script,
                ..client.clone()
            },
            presence,
            is_read_only: self.is_read_only,
            may_take_memory: self.may_take_memory,
            running: &running,
            locked: declared.into_iter().collect(),
            lock_memory: 0,
        };
        let answering = async {
            while let Some((question, reply)) = asked.recv().await {
                let answer = match question {
                    HostRequest::Call(args) => commands.run(&mut keyspace, &args).await,
                    HostRequest::MayCall(args) => commands.may_run(&args),
                };
                let _ = reply.send(answer);
            }
            thread.await
        };
        match time::timeout_at(deadline.into(), answering).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(ErrorReply::text("ERR the script failed")),
            Err(_) => {
                running.stop.now(TOO_LONG);
                Err(ErrorReply::text(TOO_LONG))
            }
        }
    }
}

/// A guard that stops a script when its client no longer waits for it.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0
            .now("ERR script canceled: its client is no longer waiting");
    }
}

/// Sends a request from the script's thread to the client's task, and blocks for the reply.
fn ask(asking: &mpsc::Sender<ScriptRequest>, question: HostRequest) -> BytesFrame {
    let (sender, reply) = oneshot::channel();
    let is_asked = asking.blocking_send((question, sender)).is_ok();
    let reply = is_asked.then(|| reply.blocking_recv().ok()).flatten();
    reply.unwrap_or_else(|| BytesFrame::Error("ERR the script has ended".into()))
}

/// The executor of a script's commands.
struct Commands<'a> {
    state: &'a ServerContext,
    client: Client,
    presence: &'a mut Presence,
    is_read_only: bool,
    may_take_memory: bool,
    running: &'a Arc<Running>,
    /// The keys that the script has declared or used.
    locked: HashSet<(Database, Bytes)>,
    lock_memory: usize,
}

impl Commands<'_> {
    async fn run(&mut self, keyspace: &mut Keyspace, args: &[Bytes]) -> BytesFrame {
        let answer = match self.find(args) {
            Ok(spec) => {
                let author = self.presence.author(spec.name);
                let answering = self.answer(keyspace, spec, args);
                let answer = match author {
                    Some(author) => Box::pin(key_changes::on_behalf_of(author, answering)).await,
                    None => answering.await,
                };
                self.presence.feed_monitors(&MonitoredCommand {
                    database: keyspace.database(),
                    from: "lua",
                    args,
                });
                answer
            }
            Err(refused) => Err(refused),
        };
        answer.unwrap_or_else(|refused| {
            let text = String::from_utf8_lossy(refused.as_bytes()).into_owned();
            BytesFrame::Error(text.into())
        })
    }

    /// Implements `redis.acl_check_cmd`: returns whether the client may run the command.
    fn may_run(&self, args: &[Bytes]) -> BytesFrame {
        if AccessRequest::of(args).is_none() {
            let text = "ERR Invalid command passed to redis.acl_check_cmd()";
            return BytesFrame::Error(text.into());
        }
        BytesFrame::Integer(self.client.account.check(args).is_ok().into())
    }

    /// Looks up the command in `args` and checks that the script may call it.
    fn find(&self, args: &[Bytes]) -> Result<&'static Spec, ErrorReply> {
        let spec = args.first().and_then(|name| table::find(name));
        let spec = spec.ok_or(ErrorReply::text(
            "ERR Unknown Redis command called from script",
        ))?;
        if !arity_allows(spec.arity, args.len()) {
            return Err(ErrorReply::text(
                "ERR Wrong number of args calling Redis command from script",
            ));
        }
        if !spec.is_allowed_in_scripts() {
            return Err(ErrorReply::text(
                "ERR This Redis command is not allowed from script",
            ));
        }
        admission::enforce(self.state, &self.client, spec, args, Caller::Script)?;
        if spec.writes() {
            if self.is_read_only {
                return Err(ErrorReply::text(
                    "ERR Write commands are not allowed from read-only scripts.",
                ));
            }
            if !self.may_take_memory && spec.flags.contains(&"denyoom") {
                return Err(ErrorReply::OUT_OF_MEMORY);
            }
            self.running.has_written.store(true, Relaxed);
        }
        Ok(spec)
    }

    /// Locks the keys of a command until the script ends.
    async fn lock(
        &mut self,
        keyspace: &Keyspace,
        spec: &Spec,
        args: &[Bytes],
    ) -> Result<(), ErrorReply> {
        let mut keys: Vec<_> = named_keys(spec, args, keyspace.database()).collect();
        keys.retain(|key| !self.locked.contains(key));
        let bytes: usize = keys.iter().map(|(_, key)| key.len() + LOCK_OVERHEAD).sum();
        self.lock_memory += bytes;
        if self.lock_memory > LOCK_MEMORY {
            return Err(ErrorReply::text(
                "ERR the script uses too many undeclared keys: their locks exceed 64 MiB",
            ));
        }
        keyspace.isolate_more(&keys).await;
        self.locked.extend(keys);
        Ok(())
    }

    async fn answer(
        &mut self,
        keyspace: &mut Keyspace,
        spec: &'static Spec,
        args: &[Bytes],
    ) -> Answer {
        self.lock(keyspace, spec, args).await?;
        self.presence.track_reads(spec, args);
        let reply = if let Verb::Values(verb) = spec.verb {
            match pipeline::run_one(keyspace, spec, verb, args).await {
                Outcome::Done(Done { answer, .. }) => answer?,
                Outcome::Value { value, .. } => return buffer_reply(keyspace, value).await,
            }
        } else {
            let call = Call {
                state: self.state,
                keyspace,
                client: &mut self.client,
                presence: self.presence,
                owned: &mut self.state.keyspace.new_resources(),
                args,
            };
            let (reply, _) = Box::pin(call.call_handler(spec.verb)).await?;
            reply
        };
        match reply {
            Reply::Frame(frame) | Reply::Map(frame) => Ok(frame),
            Reply::Maps(frames) | Reply::Pushes(frames) => Ok(BytesFrame::Array(frames)),
            Reply::Elements(_) | Reply::NoArray => Ok(BytesFrame::Null),
        }
    }
}

/// Reads a command's reply entirely into memory, because a script cannot stream it.
async fn buffer_reply(keyspace: &Keyspace, value: ToSend) -> Answer {
    const TOO_LARGE: ErrorReply = ErrorReply::text("ERR the value is too large for a script");
    if value.held() > MAX_VALUE_BYTES {
        return Err(TOO_LARGE);
    }
    let value = match value {
        ToSend::Readable(readable) => ToSend::Begun(readable.begin(keyspace).await),
        value => value,
    };
    match value {
        ToSend::Begun(Reading::Stream(stream)) if stream.size() > MAX_VALUE_BYTES => Err(TOO_LARGE),
        ToSend::Begun(Reading::Stream(stream)) => {
            Ok(BytesFrame::BulkString(read::read_to_end(stream).await?))
        }
        ToSend::Begun(Reading::Done(answer)) => answer,
        ToSend::Readable(_) | ToSend::Referred(..) => Err(read::LOST),
        ToSend::Many(values) => {
            let mut frames = Vec::with_capacity(values.len());
            for value in values {
                let read = match value {
                    Some(value) if value.size() == 0 => Some(Bytes::new()),
                    Some(value) => read::all(keyspace, value).await?,
                    None => None,
                };
                frames.push(read.map_or(BytesFrame::Null, BytesFrame::BulkString));
            }
            Ok(BytesFrame::Array(frames))
        }
    }
}
