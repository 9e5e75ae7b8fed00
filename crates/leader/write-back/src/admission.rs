//! Decides whether a write gets room in a backlog, waits for some, or goes to the origin.
//!
//! The [ledger](crate::backlog::ledger) keeps writers within the bound. Whether the nodes
//! and quotas have the space shows when the write is opened, which reserves all of it.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_objects::Database;
use infinicache_wire::{
    NodeClass,
    cache_report::KeptSize,
    write_back::{BacklogReply, Claim, Purpose, UploadId},
};
use parking_lot::MutexGuard;

use crate::{
    backlog::{
        Backlog,
        ledger::{Ledger, Load, SMALL_BYTES},
        queue::OLD_WINDOW,
    },
    bound::bound,
    status::Inquiry,
    write_back::WriteBack,
};

/// The memory for the labels of a write, with six copies of its entry.
const LABELS_BYTES: u64 = 4 << 10;

/// How long after its admission a gateway may take to open its write.
const OPEN_WITHIN: Duration = Duration::from_secs(30);

/// Returns whether an entry of `size` bytes keeps `backlog` within its bound.
pub(crate) fn may_append(cache: &WriteBack, backlog: &Backlog, size: u64) -> bool {
    let bound = bound(cache, backlog);
    let load = load_of_entry(cache, backlog, size);
    ledger(cache, backlog).may_append(load, bound)
}

/// Returns the size of the entries of `backlog`, and that of their chunks with the bucket's current code.
pub(crate) fn backlog_size(cache: &WriteBack, backlog: &Backlog) -> KeptSize {
    let load = ledger(cache, backlog).queued();
    let prefix = format!("{}/", backlog.bucket);
    let code = cache.shared.placement.code_for(
        cache.objects.classify(prefix.as_bytes()),
        NodeClass::Memory,
        None,
    );
    let code = code.unwrap_or(cache.objects.settings().code);
    KeptSize {
        bytes: load.bytes,
        chunk_bytes: load.weight * code.width() as u64 / code.data() as u64,
        largest_chunk_bytes: backlog.largest_chunk.load(Relaxed),
    }
}

fn load_of_entry(cache: &WriteBack, backlog: &Backlog, size: u64) -> Load {
    let mut weight = size;
    if size <= SMALL_BYTES {
        let prefix = format!("{}/", backlog.bucket);
        let code = |size| {
            cache
                .shared
                .policies
                .code(prefix.as_bytes(), size, cache.objects.settings().code)
        };
        let own = code(Some(size));
        let large = code(None);
        let footprint = size * own.width() as u64 / own.data() as u64 + LABELS_BYTES;
        weight = footprint * large.data() as u64 / large.width() as u64;
    }
    Load {
        bytes: size,
        weight,
        entries: 1,
    }
}

/// Locks the ledger of `backlog`, and brings it up to date.
fn ledger<'a>(cache: &WriteBack, backlog: &'a Backlog) -> MutexGuard<'a, Ledger> {
    let mut ledger = backlog.ledger.lock();
    ledger.follow(&backlog.queue(), |key| {
        load_of_entry(cache, backlog, key.size)
    });
    ledger
}

impl Inquiry<'_> {
    /// Grants `claim` in its turn, or declines it if no flush would make room.
    pub(crate) async fn reserve(&self, claim: Claim) -> BacklogReply {
        let Self { cache, backlog, .. } = *self;
        self.renew(claim);
        let bound = bound(cache, backlog);
        let load = match claim.purpose {
            Purpose::Through => {
                // A commit that has already evaluated its condition must be queued before the sender
                // asks what it has to wait for.
                drop(cache.lock(&[Bytes::copy_from_slice(self.key)]).await);
                return BacklogReply::Ready;
            }
            Purpose::Part(_) => Load::of_parts(claim.size),
            Purpose::Object | Purpose::Completion(_) => load_of_entry(cache, backlog, claim.size),
        };
        if !self.could_admit(load, bound) {
            return BacklogReply::Declined;
        }
        let parts = self.active_parts();
        let is_granted = match claim.purpose {
            // It must not queue behind the writers that wait for the room of its parts.
            Purpose::Completion(_) => {
                return self.reply(ledger(cache, backlog).may_append(load, bound));
            }
            _ => ledger(cache, backlog).reserve(claim.id, load, parts, bound, clock::now()),
        };
        // Parts leave only once their uploads are complete, so uploads must not wait for each other.
        // An object would wait for the entries anyway, and an upload may end meanwhile.
        let is_stuck = !(parts + load).is_within(bound)
            && (claim.purpose != Purpose::Object || backlog.queue().is_empty());
        if is_stuck && !is_granted {
            return BacklogReply::Declined;
        }
        self.reply(is_granted)
    }

    /// Keeps `claim` from expiring, and its upload active.
    pub(crate) fn renew(&self, claim: Claim) -> BacklogReply {
        if let Purpose::Part(upload) | Purpose::Completion(upload) = claim.purpose {
            self.cache
                .objects
                .upload_of_part(&self.parts_prefix(upload));
        }
        if claim.purpose == Purpose::Through {
            self.cache.renew_claim(self.key, claim.id);
        }
        self.backlog.ledger.lock().renew(claim.id, clock::now());
        BacklogReply::Ready
    }

    /// Frees the room or the place of `claim`.
    pub(crate) fn release(&self, claim: Claim) -> BacklogReply {
        self.backlog.ledger.lock().release(claim.id);
        // For a part that has gone to the origin, this may be the upload's only sign of life.
        self.renew(claim)
    }

    /// Tells a gateway without reservations whether there is room for `size` bytes, or ever will be.
    pub(crate) fn admit(&self, size: u64) -> BacklogReply {
        let Self { cache, backlog, .. } = *self;
        let bound = bound(cache, backlog);
        let load = load_of_entry(cache, backlog, size);
        if !self.could_hold(load, bound) {
            return BacklogReply::Declined;
        }
        *backlog.old_gateway_seen.lock() = Some(clock::now());
        self.reply(ledger(cache, backlog).has_room(load, bound))
    }

    /// Like [`Self::admit`], but also counts the parts of the bucket's active uploads.
    pub(crate) fn admit_part(&self, size: u64) -> BacklogReply {
        self.admit(size.saturating_add(self.active_parts().bytes))
    }

    /// Returns whether `load` can get room by waiting for flushes.
    fn could_admit(&self, load: Load, bound: Load) -> bool {
        self.could_hold(load, bound) && self.cache.objects.writes().has_room_for_heads()
    }

    /// Returns whether an empty backlog would take `load`.
    fn could_hold(&self, load: Load, bound: Load) -> bool {
        self.cache.backlog_for_writes(self.key).is_some()
            && load.bytes <= self.cache.objects.settings().max_composed_bytes
            && load.is_within(bound)
    }

    fn active_parts(&self) -> Load {
        let any_upload = self.parts_prefix(UploadId(0));
        Load::of_parts(self.cache.objects.active_upload_bytes(&any_upload))
    }

    fn parts_prefix(&self, upload: UploadId) -> Vec<u8> {
        let prefix = upload.parts_prefix(&self.backlog.bucket);
        Database::UPLOADS.encode(prefix.as_bytes()).into_owned()
    }

    fn reply(&self, has_room: bool) -> BacklogReply {
        if has_room {
            return BacklogReply::Ready;
        }
        // The next room comes from the first entries, and thousands of writers may be asking.
        let queue = self.backlog.queue();
        self.pending(
            &queue,
            self.cache.objects.next_version(),
            queue.window().take(OLD_WINDOW).count(),
        )
    }
}

impl WriteBack {
    /// Adds the extents of unflushed writes to `total`. The catalog counts only their heads, and eviction spares them separately.
    pub fn add_kept_size(&self, total: &mut KeptSize) {
        for backlog in self.shared.backlogs.all() {
            let size = backlog_size(self, &backlog);
            total.bytes += size.bytes;
            total.chunk_bytes += size.chunk_bytes;
            total.largest_chunk_bytes = total.largest_chunk_bytes.max(size.largest_chunk_bytes);
        }
    }

    /// Returns whether the writer of the stored key `owner`, or of one of its parts, goes to the origin
    /// if the pool refuses the write.
    pub fn can_go_through(&self, owner: &[u8]) -> bool {
        let Some(backlog) = self.backlog_for_writes(owner) else {
            return false;
        };
        let old_gateway_seen = *backlog.old_gateway_seen.lock();
        old_gateway_seen.is_none_or(|seen| clock::now() >= seen + OPEN_WITHIN)
    }
}
