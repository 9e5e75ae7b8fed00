//! Gives a [worker](crate::transfers) access to values and writes.

use infinicache_engine::{Code, Error, Holders, Pool, Upload, take_over};
use infinicache_wire::{
    control::{Located, Opened},
    token::Permission,
    transfers::Task,
};

use super::Cache;
use crate::{
    metadata::catalog::ObjectRef,
    transfers::{Demand, Lane, Permit},
};

/// The most mirrored files that are fetched at once. Each has up to 16 connections to its upstream.
const MAX_FILES: usize = 32;

impl Cache {
    /// Returns whether moving `bytes` costs the leader more than the messages of a task do: above 1 MiB.
    pub(crate) fn is_bulk(&self, bytes: u64) -> bool {
        bytes > self.metadata().policies.page_bytes() / 8
    }

    /// Returns how many transfers between nodes may run at once: one for each node, and 8 for each process.
    pub(crate) fn max_pool_transfers(&self) -> usize {
        self.nodes()
            .members()
            .all()
            .len()
            .min(8 * (1 + self.transfers().workers()))
    }

    /// Returns the chunks of `found`, with the tokens to read them.
    pub(crate) fn locate_chunks(&self, found: &ObjectRef) -> Located {
        let ObjectRef(object) = found;
        let members = object.members();
        Located {
            write: object.write(),
            version: object.version(),
            size: object.stored_size(),
            data: object.code().data() as u8,
            parity: object.code().parity() as u8,
            level: found.level(),
            routes: self.nodes().routes().to(
                members.iter().copied().flatten(),
                object.write(),
                Permission::Get,
            ),
            members,
            ttl_ms: None,
            lease: None,
            grant: None,
            parked: false,
            has_origin: false,
            record: None,
            extents: None,
            attributes: None,
        }
    }

    /// Opens a write of `key`, and has the worker of `permit` fill it. Returns the uncommitted write, or `None`
    /// if there is no worker or it has failed. Each attempt has a write of its own, so the units of a late
    /// worker belong to none that is committed.
    pub(crate) async fn delegate_write(
        &self,
        permit: &mut Permit,
        key: &[u8],
        size: u64,
        task: impl FnOnce(Opened) -> Task,
    ) -> Result<Option<Upload<Self>>, Error> {
        if !permit.has_worker() {
            return Ok(None);
        }
        let mut opened = self.open(key, Some(size), false).await?;
        let write = opened.write;
        let code = Code::new(opened.data.into(), opened.parity.into())
            .expect("this process chose the code");
        let upload = take_over(self.clone(), write, size, code, opened.members.clone());
        opened.reserved = self.reserve(write, size).await?;
        opened.routes =
            self.nodes()
                .routes()
                .to(opened.members.iter().copied(), write, Permission::Put);
        let keep_open = |_| {
            self.writes()
                .open()
                .get(write)
                .iter()
                .for_each(|write| write.touch());
        };
        Ok(permit
            .delegate(self.next_version(), task(opened), keep_open)
            .await
            .map(|_| upload))
    }

    /// Has the mirrored file `target` of `size` bytes fetched by a worker whose mirrors have the hash `mirrors`.
    /// Otherwise, or unless it then `is_cached`, runs `in_leader`.
    ///
    /// # Errors
    ///
    /// Fails if `in_leader` does.
    pub async fn fetch_mirrored<E>(
        &self,
        mirrors: Option<u64>,
        target: &str,
        size: u64,
        is_cached: impl FnOnce() -> bool,
        in_leader: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let demand = Demand {
            lane: Lane::Fetch(mirrors.unwrap_or(0)),
            max: MAX_FILES,
            needs_leader: mirrors.is_none() || !self.is_bulk(size),
            origin: None,
        };
        let mut permit = self.transfers().acquire(demand).await;
        if permit
            .delegate(self.next_version(), Task::Mirror(target.into()), drop)
            .await
            .is_none()
            || !is_cached()
        {
            permit = permit.for_leader().await;
            in_leader.await?;
        }
        permit.succeed(size);
        Ok(())
    }

    /// Takes all transfers back from the workers. Call it before their connections are drained.
    pub fn dismiss_workers(&self) {
        self.transfers().close();
    }
}
