//! Runs one operation with either kind of client, and classifies its result.

use infinicache_client::{Client, Error, ErrorKind, PutOptions};
use redis::{
    AsyncCommands, ExistenceCheck, RedisError, RedisResult, SetExpiry, SetOptions,
    aio::MultiplexedConnection,
};

use crate::{
    cluster::Cluster,
    history::{Only, Operation, Outcome},
    values::Value,
};

/// A Redis client or a Rust client.
pub(super) enum AnyClient {
    Redis(Box<Redis>),
    Library(Client),
}

/// A Redis client that reconnects after a connection failure.
pub(super) struct Redis {
    client: redis::Client,
    connection: Option<MultiplexedConnection>,
}

impl AnyClient {
    /// Returns one client of each kind.
    pub(super) async fn all(cluster: &Cluster) -> [Self; 2] {
        let redis = Redis {
            client: cluster.redis_client(),
            connection: None,
        };
        [
            Self::Redis(Box::new(redis)),
            Self::Library(cluster.client().await),
        ]
    }

    /// Describes the kind of client, for reports.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Redis(_) => "by redis",
            Self::Library(_) => "by the library",
        }
    }

    /// Runs `operation` on `key`. `bytes` is the value to write, if any.
    pub(super) async fn run(&mut self, key: &str, operation: Operation, bytes: Vec<u8>) -> Outcome {
        match self {
            Self::Redis(redis) => redis.run(key, operation, bytes).await,
            Self::Library(client) => by_library(client, key, operation, bytes)
                .await
                .unwrap_or_else(|error| library_outcome(&error)),
        }
    }
}

fn found(exists: bool) -> Outcome {
    if exists {
        Outcome::Done
    } else {
        Outcome::NotApplied
    }
}

impl Redis {
    async fn run(&mut self, key: &str, operation: Operation, bytes: Vec<u8>) -> Outcome {
        let done = self.try_run(key, operation, bytes).await;
        done.unwrap_or_else(|error| {
            if error.is_unrecoverable_error() || error.is_timeout() {
                self.connection = None;
            }
            redis_outcome(&error)
        })
    }

    async fn try_run(
        &mut self,
        key: &str,
        operation: Operation,
        bytes: Vec<u8>,
    ) -> RedisResult<Outcome> {
        let redis = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(Cluster::connect(&self.client).await?),
        };
        Ok(match operation {
            Operation::Set { only_if, ttl, .. } => {
                let mut options = SetOptions::default();
                if let Some(ttl) = ttl {
                    options = options.with_expiration(SetExpiry::PX(ttl.as_millis() as u64));
                }
                if let Some(only) = only_if {
                    options = options.conditional_set(match only {
                        Only::Absent => ExistenceCheck::NX,
                        Only::Present => ExistenceCheck::XX,
                    });
                }
                let set: Option<String> = redis.set_options(key, bytes, options).await?;
                found(set.is_some())
            }
            Operation::Get => match redis.get::<_, Option<Vec<u8>>>(key).await? {
                Some(bytes) => Outcome::Read(Value::identify(&bytes)),
                None => Outcome::NotApplied,
            },
            Operation::Delete => found(redis.del::<_, u64>(key).await? == 1),
            Operation::Expire(ttl) => found(redis.pexpire(key, ttl.as_millis() as i64).await?),
        })
    }
}

/// Returns the outcome that an error from the `redis` crate implies.
fn redis_outcome(error: &RedisError) -> Outcome {
    match error.code() {
        Some("OOM" | "NOWRITE") => Outcome::Failed,
        _ => Outcome::Unknown,
    }
}

async fn by_library(
    client: &Client,
    key: &str,
    operation: Operation,
    bytes: Vec<u8>,
) -> Result<Outcome, Error> {
    Ok(match operation {
        Operation::Set { only_if, ttl, .. } => {
            let mut options = match only_if {
                None => PutOptions::default(),
                Some(Only::Absent) => PutOptions::default().if_absent(),
                Some(Only::Present) => PutOptions::default().if_present(),
            };
            if let Some(ttl) = ttl {
                options = options.ttl(ttl);
            }
            let put = client.put_with(key, bytes, options);
            found(put.await.map(|_| true)?)
        }
        Operation::Get => Outcome::Read(Value::identify(&client.get(key).await?)),
        Operation::Delete => found(client.delete(key).await?),
        Operation::Expire(ttl) => found(client.expire(key, ttl).await?),
    })
}

/// Returns the outcome that an error from the Rust client implies.
fn library_outcome(error: &Error) -> Outcome {
    match error.kind() {
        // Redis clients see a lost value as a miss, so treat it the same here.
        ErrorKind::NotFound | ErrorKind::Lost | ErrorKind::PreconditionFailed => {
            Outcome::NotApplied
        }
        ErrorKind::OutcomeUnknown => Outcome::Unknown,
        // The client guarantees that any other error changed nothing.
        _ => Outcome::Failed,
    }
}
