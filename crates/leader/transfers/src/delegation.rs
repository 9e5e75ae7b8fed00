//! Lets a worker fill a write, or fetch a mirrored file.

use infinicache_engine::{Code, Error, Pool, Upload, take_over};
use infinicache_objects::Objects;
use infinicache_wire::{control::Opened, transfers::Task};

use crate::{
    dispatch::{Demand, Permit, Transfers},
    schedule::Lane,
};

/// The most mirrored files that are fetched at once. Each has up to 16 connections to its upstream.
const MAX_FILES: usize = 32;

impl Transfers {
    /// Opens a write of `key`, and has the worker of `permit` fill it. Returns the uncommitted write, or `None`
    /// if there is no worker or it has failed. Each attempt has a write of its own, so the units of a late
    /// worker belong to none that is committed.
    pub async fn delegate_write(
        &self,
        objects: &Objects,
        permit: &mut Permit,
        key: &[u8],
        size: u64,
        task: impl FnOnce(Opened) -> Task,
    ) -> Result<Option<Upload<Objects>>, Error> {
        if !permit.has_worker() {
            return Ok(None);
        }
        let mut opened = objects.open(key, Some(size), false).await?;
        let write = opened.write;
        let code = Code::new(opened.data.into(), opened.parity.into())
            .expect("this process chose the code");
        let upload = take_over(objects.clone(), write, size, code, opened.members.clone());
        opened.reserved = objects.reserve(write, size).await?;
        opened.routes = self.routes_for(opened.members.iter().copied(), write);
        let mut keep_open = |_| {
            objects
                .writes()
                .find(write)
                .iter()
                .for_each(|write| write.touch());
        };
        Ok(permit
            .delegate(objects.next_version(), task(opened), &mut keep_open)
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
        objects: &Objects,
        mirrors: Option<u64>,
        target: &str,
        size: u64,
        is_cached: impl FnOnce() -> bool,
        in_leader: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let demand = Demand {
            lane: Lane::Fetch(mirrors.unwrap_or(0)),
            max: MAX_FILES,
            needs_leader: mirrors.is_none() || !objects.is_bulk(size),
            origin: None,
        };
        let mut permit = self.acquire(demand).await;
        if permit
            .delegate(
                objects.next_version(),
                Task::Mirror(target.into()),
                &mut drop,
            )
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
}
