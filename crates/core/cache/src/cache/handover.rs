//! What fronts need besides commands: a value that one has sent to the nodes is taken over, to be
//! committed here; and what the last commit was.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use infinicache_engine::{Code, Error, Upload, take_over};
use infinicache_host::fail_point;
use infinicache_wire::{ChunkId, MemberId, Version, WriteId, write_reference::WriteReference};
use tracing::info;

use super::{Cache, duplicate::duplicate_write};
use crate::capacity::open_writes::OpenWrite;

impl Cache {
    /// Returns whether `chunk` belongs to an open write and is placed on `member`. If so, resets
    /// the write's idle timer.
    pub fn admit_unit(&self, chunk: ChunkId, member: MemberId) -> bool {
        let write = self.writes().open().get(chunk.write);
        let write = write.filter(|write| write.is_on(chunk.index, member));
        write.inspect(|write| write.touch()).is_some()
    }

    /// Keeps open writes and read leases alive when their connections close, so that the next
    /// leader can adopt them.
    pub fn begin_handover(&self) {
        self.writes().open().hand_over();
    }

    /// The last commit of this run; it may be under way.
    pub(crate) fn last_commit(&self) -> Version {
        Version {
            epoch: self.settings().epoch.get(),
            counter: self.shared.commits.last.load(Relaxed),
        }
    }

    /// What is to stand for an open write in the command of a front.
    pub(crate) fn write_reference(&self, write: WriteId) -> Option<String> {
        let open = self.writes().open().get(write)?;
        let holders = open.state().members.iter().map(|it| it.instance).collect();
        let data = open.code.data() as u8;
        Some(
            WriteReference {
                write,
                data,
                holders,
            }
            .to_string(),
        )
    }

    /// Makes a write that was opened for a front, and whose units it has sent, one of `key`.
    ///
    /// # Errors
    ///
    /// [`Error::NoWrite`] if there is no such write, or it is of another length;
    /// [`Error::OutOfMemory`] if there is no room for it under that key.
    pub(crate) async fn take_over_write(
        &self,
        key: Bytes,
        sent: &WriteReference,
        size: u64,
    ) -> Result<Upload<Self>, Error> {
        if sent.write.epoch < self.settings().epoch.get() && !fail_point("writes_are_adopted") {
            self.writes().check_length(size)?;
            let adopted = Box::pin(adopt(self, key, sent, size)).await;
            return adopted.ok_or(Error::NoWrite);
        }
        let (open, write) = (self.writes().open(), sent.write);
        let is_it = |write: &Arc<OpenWrite>| write.size == Some(size);
        open.get(write).filter(is_it).ok_or(Error::NoWrite)?;
        let write = open.assign(write, key).ok_or(Error::NoWrite)?;
        let members = write.state().members.iter().map(|it| it.id).collect();
        // It is given up if this is dropped before its commit.
        let upload = take_over(self.clone(), write.id, size, write.code, members);
        self.writes().ensure_capacity(write.id, size).await?;
        Ok(upload)
    }
}

/// Has members make a write of this run of what a front has sent them for an earlier one. It has
/// another id, so whatever the earlier run did with its own does not touch it.
async fn adopt(
    cache: &Cache,
    key: Bytes,
    sent: &WriteReference,
    size: u64,
) -> Option<Upload<Cache>> {
    let data = usize::from(sent.data);
    let code = Code::new(data, sent.holders.len().checked_sub(data)?).ok()?;
    let (nodes, writes) = (cache.nodes(), cache.writes());
    let mut taken = Vec::new();
    let holders = sent.holders.iter().map(|instance| {
        let member = nodes.members().of_instance(*instance)?;
        (!taken.contains(&member.node)).then(|| {
            taken.push(member.node);
            member
        })
    });
    let holders: Vec<_> = holders.collect();
    let class = holders.iter().flatten().next()?.class;
    // Others stand in for those that are gone. They lack their chunks, which are rebuilt.
    let mut others = match code.width() - taken.len() {
        0 => Vec::new(),
        gone if gone > code.parity() => return None,
        gone => writes
            .placement
            .place(class, gone, code.parity(), &taken)
            .await
            .ok()?,
    };
    let members = holders.into_iter().map(|it| it.or_else(|| others.pop()));
    let members = members.collect::<Option<_>>()?;
    let write = OpenWrite::new(
        writes.open().next_id(),
        key,
        code,
        Some(size),
        false,
        members,
    );
    let upload = duplicate_write(cache, sent.write, write).await?;
    info!(of = %sent.write, write = %upload.write(), size, "write adopted");
    Some(upload)
}
