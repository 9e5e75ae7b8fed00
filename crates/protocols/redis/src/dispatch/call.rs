//! The commands on the connection and the server.

use bytes::Bytes;
use infinicache_cache::{ConnectionResources, Keyspace};
use infinicache_resp::Protocol;

use crate::{
    commands::{
        connection::{auth, client, echo, hello, ping, quit, reset, select},
        keys::memory,
        pubsub,
        scripting::{function, script},
        server::{acl, cluster, command as commands, config, info, role, time},
    },
    error_reply::ErrorReply,
    native::command as smart,
    session::{
        Client, ServerContext,
        presence::Presence,
        reply::{Flow, Reply},
    },
    stats::{latency, slow_log},
    table::{COMMANDS, spec::Verb},
};

/// A command that is called, and what it may act on.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a ServerContext,
    pub(crate) keyspace: &'a mut Keyspace,
    pub(crate) client: &'a mut Client,
    pub(crate) presence: &'a mut Presence,
    pub(crate) owned: &'a mut ConnectionResources,
    pub(crate) args: &'a [Bytes],
}

impl Call<'_> {
    /// Runs it.
    pub(crate) async fn run(self, verb: Verb) -> Result<(Reply, Flow), ErrorReply> {
        let Self {
            state,
            keyspace,
            client,
            presence,
            owned,
            args,
        } = self;
        let reply = match verb {
            Verb::Values(_) => unreachable!("the pipeline runs these"),
            Verb::Eval(_) => unreachable!("no script runs another"),
            Verb::Accept => quit::run()?.into(),
            Verb::Acl => acl::run(state, client, args).await?,
            Verb::Auth => auth::run(state, client, args)?.into(),
            Verb::Client => client::run(state.accounts(), presence, client, args)?,
            Verb::Cluster => cluster::run(client, args)?.into(),
            Verb::Commands => commands::run(COMMANDS, args)?.into(),
            Verb::Config => config::run(state, args)?,
            Verb::Echo => echo::run(args)?.into(),
            Verb::Front => unreachable!("it changes the session itself"),
            Verb::Refuse => return Err(ErrorReply::quoting(&args[1][..])),
            Verb::Function => function::run(args)?,
            Verb::Hello => Reply::Map(hello::run(state, client, args)?),
            Verb::Info => info::run(state, keyspace, args)?.into(),
            Verb::LastSave => time::last_save(state).into(),
            Verb::Latency => latency::run(&state.latency, state.observer.statistics(), args)?,
            Verb::Memory => memory::run(state, keyspace, args).await?,
            Verb::Monitor if presence.monitor() => quit::run()?.into(),
            Verb::Monitor => Reply::Pushes(Vec::new()),
            Verb::Ping if client.protocol == Protocol::Resp2 && presence.subscribes() => {
                pubsub::ping(args)?.into()
            }
            Verb::Ping => ping::run(args)?.into(),
            Verb::PubSub(verb) => pubsub::run(presence, verb, args)?,
            Verb::Quit => return Ok((quit::run()?.into(), Flow::Close)),
            Verb::Refused(why) => return Err(ErrorReply::text(why)),
            Verb::Reset => {
                presence.reset();
                reset::run(state, keyspace, client).into()
            }
            Verb::Role => role::run().into(),
            Verb::Script => script::run(state, client, args).await?.into(),
            Verb::Select => select::run(keyspace, args)?.into(),
            Verb::SlowLog => slow_log::run(&state.slow_log, args)?.into(),
            Verb::Smart(_) => {
                let (frame, flow) = smart::run(keyspace, owned, args).await?;
                return Ok((frame.into(), flow));
            }
            // `UNWATCH` in a transaction: nothing is watched any more.
            Verb::Transaction(_) => quit::run()?.into(),
            Verb::Time => time::run(keyspace).into(),
            Verb::Wait => role::wait(args)?.into(),
        };
        Ok((reply, Flow::Continue))
    }
}
