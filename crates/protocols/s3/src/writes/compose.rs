//! Makes an object or a part of bytes that the cache already has, without transferring them.

use bytes::Bytes;
use infinicache_engine::{Error, WriteOptions};
use infinicache_wire::{
    compose::{ComposeReply, Composition},
    write_back::UNFLUSHED,
};

use crate::{
    buckets::WriteMode,
    call::Call,
    error::Result,
    metadata::Metadata,
    payload::digest::Digests,
    writes::{
        write::{self, Stored},
        write_back,
    },
};

/// The description of a value that is composed.
pub(crate) struct Composed {
    pub(crate) composition: Composition,

    pub(crate) metadata: Metadata,
    pub(crate) digests: Digests,
}

/// The result of composing a value.
pub(crate) enum Outcome {
    Stored(Stored),
    /// A source has changed, or the upload has ended.
    SourceChanged,
    /// The bytes have to be read and written.
    MustCopy,
}

impl Composed {
    /// Stores the request's object, if its conditions hold.
    pub(crate) async fn store_object(mut self, call: &Call) -> Result<Outcome> {
        let options = write::options(call).await?;
        if call.bucket.mode == WriteMode::Back {
            self.metadata.add(UNFLUSHED, write_back::order(call));
        }
        let key = call.stored_key();
        let outcome = self.store(call, &key, &options).await?;
        if let Outcome::Stored(stored) = &outcome {
            write_back::until_safe(call, &key, stored.version).await?;
        }
        Ok(outcome)
    }

    /// Stores the value of `key`. The key of a part is in the hidden database.
    pub(crate) async fn store(
        mut self,
        call: &Call,
        key: &Bytes,
        options: &WriteOptions,
    ) -> Result<Outcome> {
        let store = &call.services.objects;

        self.metadata.add_digests(&self.digests);
        let attributes = self.metadata.to_attributes()?;
        let leader = store.connect().await?;
        let ends_upload = matches!(self.composition, Composition::Parts { .. });
        let send = || leader.compose(key, self.composition.clone(), options, attributes.clone());
        let mut reply = send().await;
        if ends_upload && matches!(reply, Err(Error::Connection { .. } | Error::TimedOut(_))) {
            // An upload ends only once, so this cannot apply twice. Any other reply may be caused by
            // the first attempt.
            if let stored @ Ok(ComposeReply::Stored { .. }) = send().await {
                reply = stored;
            }
        }
        match reply {
            Ok(ComposeReply::Stored { version }) => {
                Ok(Outcome::Stored(Stored::in_cache(self.digests, version)))
            }
            Ok(ComposeReply::ConditionFailed) => Err(write::condition_failed(call)),
            Ok(ComposeReply::SourceChanged) => Ok(Outcome::SourceChanged),
            Ok(ComposeReply::MustCopy) => Ok(Outcome::MustCopy),
            Err(error) => Err(write::explain(call, error).await),
        }
    }
}
