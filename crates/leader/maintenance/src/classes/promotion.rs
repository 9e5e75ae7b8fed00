//! Returns the objects that clients read repeatedly to the first class for their key.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use infinicache_host::task;
use infinicache_objects::{Object, Placement, Role};
use tokio::time;
use tracing::debug;

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    relocation::{Destination, Moved},
};

/// How long the old chunks of a page or an extent stay readable. Readers use their locations for this long, and
/// have no lease on them.
const READER_GRACE: Duration = Duration::from_secs(60);

/// How long the old chunks may outlast the removal of their page or extent.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Promotes the objects that reads have made popular. Never returns.
pub(crate) async fn run(cache: Maintenance) {
    loop {
        let count = cache.transfers.max_pool_transfers().max(1);
        let (mut objects, waiting_bytes) = cache.room.promotions().take(count).await;
        objects.retain(|object| {
            !Placement::is_metadata(object.object_key(), object.stored_size())
                && cache.placement.classes_for(object.key())[0] < cache.objects.class_of(object)
        });
        let bytes = waiting_bytes.min(cache.room.unused_memory());
        if let Some(object) = objects.first() {
            cache.room.until_grown_for(object.key(), bytes).await;
            join_all(objects.into_iter().map(|object| promote(&cache, object))).await;
        }
    }
}

async fn promote(cache: &Maintenance, object: Arc<Object>) {
    let class = cache.placement.classes_for(object.key())[0];
    let size = object.stored_size();
    let is_piece = matches!(object.role(), Role::Page | Role::Extent);
    // A small value may take the headroom, so that demotion makes it change places with colder ones. A model that is
    // larger than memory would push out all others that way.
    let may_move = !is_piece && !cache.objects.is_bulk(size)
        || !class.is_memory()
        || size <= cache.room.unused_memory();
    let moved = if may_move {
        let moving = cache.relocate(&object, Destination::Class(class), Cause::Improvement);
        Some(moving.await)
    } else {
        None
    };
    // If it has stayed, further reads request it again.
    object.residence.forget_reads();
    match moved {
        Some(Ok(Moved::Rewritten)) if is_piece => {
            task::spawn(keep_for_readers(cache.clone(), object));
        }
        Some(Err(error)) => debug!(?object, %class, %error, "cannot promote an object"),
        _ => {}
    }
}

/// Keeps the chunks of `old` for [`READER_GRACE`], or until its key is gone. They would keep the nodes of an emptied
/// cache running.
async fn keep_for_readers(cache: Maintenance, old: Arc<Object>) {
    let until_removed = async {
        while cache.objects.stored(old.key()).is_some() {
            time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }
    };
    let _ = time::timeout(READER_GRACE, until_removed).await;
}
