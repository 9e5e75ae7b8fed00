//! Rebuilds chains of parts, records of pages and flushes from the internal objects that an earlier
//! leader left.

use std::sync::OnceLock;

use bytes::Bytes;
use infinicache_host::hash::{HashMap, HashSet};
use infinicache_membership::{label::Kind, recovered_state::RecoveredObject};
use infinicache_wire::MemberId;

use crate::{
    keys::{internal_key::InternalKey, page_key},
    metadata::{
        Metadata,
        catalog::{flushes::Flush, object::Content},
        parts::Part,
    },
};

/// The recovered heads and internal objects that are still needed.
pub(super) struct RecoveredInternal {
    /// The values whose parts were all found, and the origins' objects with a page, by key.
    values: HashMap<Bytes, Content>,
    /// The keys of those parts, and of flush markers.
    needed: HashSet<Bytes>,
}

impl RecoveredInternal {
    /// Registers the flushes and the complete chains among `recovered` in `metadata`.
    pub(super) fn resume(metadata: &Metadata, recovered: &[RecoveredObject<MemberId>]) -> Self {
        let (mut parts, mut needed) = (HashMap::default(), HashSet::default());
        for object in recovered.iter().filter(|it| it.kind == Kind::Internal) {
            match InternalKey::decode(&object.key) {
                Some(InternalKey::Part(owner, id)) => {
                    let length = object.geometry.size();
                    parts.insert((owner, id.id), Part { id, length });
                }
                Some(InternalKey::Flush(scope, version)) => {
                    needed.insert(Bytes::copy_from_slice(&object.key));
                    metadata.catalog.resume_flush(Flush {
                        scope,
                        version,
                        is_recovered: true,
                        marker: OnceLock::new(),
                    });
                }
                Some(InternalKey::ScriptLock(_)) | None => {}
            }
        }
        let mut values = HashMap::default();
        for head in recovered {
            let Kind::Head(mut id) = head.kind else {
                continue;
            };
            let (key, mut chain) = (Bytes::copy_from_slice(&head.key), Vec::new());
            while let Some(part) = parts.remove(&(key.clone(), id)) {
                id = part.id.previous;
                chain.push(part);
            }
            // Without all of its parts a value is lost.
            let Some(base) = chain.pop().filter(|_| id == 0) else {
                continue;
            };
            let base = metadata.chains.begin(&key, base);
            let value = chain
                .into_iter()
                .rfold(base, |value, piece| value.push(piece));
            needed.extend(value.keys());
            values.insert(key, Content::Parts(value));
        }
        metadata.recover_pages(recovered.iter().map(|it| (&it.key[..], it.geometry.size())));
        for head in recovered {
            // A head that is older than the newest pages is left out, and the object revalidated.
            if let Kind::Paged(counter) = head.kind
                && let Some(record) = metadata.origin_records.current(&head.key)
                && record.record.id.counter == counter
            {
                let mut state = record.state();
                (state.expires_at, state.is_confirmed) = (head.expires_at, true);
                state.attributes.clone_from(&head.attributes);
                values.insert(record.key.clone(), Content::Pages(record.clone()));
            }
        }
        Self { values, needed }
    }

    /// Returns whether `object` belongs in the catalog.
    pub(super) fn is_needed(&self, object: &RecoveredObject<MemberId>) -> bool {
        match object.kind {
            Kind::Value => true,
            Kind::Internal => {
                self.needed.contains(&object.key[..]) || page_key::decode(&object.key).is_some()
            }
            Kind::Head(_) | Kind::Paged(_) => self.values.contains_key(&object.key[..]),
        }
    }

    /// Returns the data of `object` if it is a head.
    pub(super) fn content_of(&self, object: &RecoveredObject<MemberId>) -> Option<Content> {
        let is_head = matches!(object.kind, Kind::Head(_) | Kind::Paged(_));
        is_head.then(|| self.values.get(&object.key[..]).cloned())?
    }
}
