//! Rebuilds the records of origins' objects from the heads and pages that an earlier leader has left.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_membership::{label::Kind, recovered_state::RecoveredObject};
use infinicache_objects::{
    Database, Deleted, KeyPolicies, ObjectOwner, OriginRecord, Recovery, Role, Slice,
};
use infinicache_wire::MemberId;

use crate::{
    flushed::FlushedObjects, origin_records::OriginRecords, sources::Sources,
    written_label::WrittenLabel,
};

type Recovered = RecoveredObject<MemberId>;

/// The owner of the heads and pages of origins' objects.
pub struct OriginOwner {
    pub(crate) policies: Arc<KeyPolicies>,
    pub(crate) sources: Arc<Sources>,
    pub(crate) records: Arc<OriginRecords>,
    pub(crate) flushed: Arc<FlushedObjects>,
}

impl ObjectOwner for OriginOwner {
    fn recover(&self, recovery: &mut Recovery<'_>) {
        // Pages first: their keys have the records that the heads refer to.
        let all = recovery.objects();
        let pages = all
            .iter()
            .map(|object| (&object.key[..], object.geometry.size()));
        self.records.recover(pages, |key| {
            self.policies.default_expiry(key, || recovery.now_ms())
        });
        for head in all {
            let record = match (&head.kind, written_label(recovery, head)) {
                // An earlier release has merged a flushed object, and nothing would revalidate that.
                (Kind::Value, Some(_)) if self.policies.has_origin(&head.key) => None,
                (Kind::Value | Kind::Internal, _) => continue,
                (_, Some(label)) => self.written(recovery, head, label),
                (Kind::Paged(counter), None) => self.paged(head, *counter),
                (Kind::Listed(_) | Kind::Head(_), None) => continue,
            };
            recovery.claim(&head.key, record);
        }
    }

    /// Keeps the pages of deleted keys from being revalidated, and has them deleted.
    fn on_delete(&self, deleted: Deleted<'_>) {
        match deleted {
            Deleted::Key(key) => self.records.retire(key),
            Deleted::Scope(scope) => {
                for key in self.records.keys(|key| scope.contains(key)) {
                    self.records.retire(&key);
                }
            }
        }
    }
}

impl OriginOwner {
    /// Creates an owner that knows no object.
    pub fn new(policies: Arc<KeyPolicies>, sources: Arc<Sources>) -> Self {
        Self {
            policies,
            sources,
            records: Arc::default(),
            flushed: Arc::default(),
        }
    }

    /// Returns the record of an object that this cache wrote, with those of its extents that are left.
    fn written(
        &self,
        recovery: &Recovery<'_>,
        head: &Recovered,
        label: WrittenLabel<'_>,
    ) -> Option<Arc<OriginRecord>> {
        let records = &self.records;
        // Pages of a later record show that the origin had another version.
        if records
            .current(&head.key)
            .is_some_and(|newest| newest.record.id > label.id.max(head.version))
        {
            return None;
        }
        let mut slices = Vec::new();
        let mut size = 0;
        if let Kind::Listed(list) = &head.kind {
            for entry in list.entries() {
                if let Some(whole) = recovery.extent(entry.extent)
                    && entry.skip + entry.length <= whole.len()
                {
                    slices.push(Slice {
                        range: size..size + entry.length,
                        extent: whole.extent.clone(),
                        skip: entry.skip,
                    });
                }
                size += entry.length;
            }
        }
        let paged = records.find(&head.key, label.id);
        let layout = paged.as_ref().map(|paged| paged.record.clone());
        let key = Bytes::copy_from_slice(&head.key);
        let origin = Arc::new(label.into_record(
            &self.policies,
            &self.sources,
            key,
            size,
            slices,
            layout,
        )?);
        origin.set_expiry(head.expires_at.or(origin.expires_at()));
        if let Some(paged) = paged {
            origin.add_pages(paged.known_pages(..));
        }
        // It takes the place of the record of its pages, which has the same ID.
        records.install(&origin);
        if recovery.has_promise(&origin.key) {
            self.flushed.remember(&origin);
        }
        Some(origin)
    }

    /// Returns the record of a head. A head that is older than the newest pages has none, so its object
    /// is revalidated.
    fn paged(&self, head: &Recovered, counter: u64) -> Option<Arc<OriginRecord>> {
        let record = self.records.current(&head.key);
        let record = record.filter(|it| it.record.id.counter == counter)?;
        record.renew(head.expires_at);
        record.set_attributes(head.attributes.clone());
        Some(record)
    }
}

fn written_label<'a>(recovery: &Recovery<'_>, head: &'a Recovered) -> Option<WrittenLabel<'a>> {
    if recovery.role_of(&head.key) != Role::Value || Database::of(&head.key).is_hidden() {
        return None;
    }
    WrittenLabel::decode(head.attributes.as_ref()?, head.version)
}
