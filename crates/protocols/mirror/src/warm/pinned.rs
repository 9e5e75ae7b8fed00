//! Warms pinned content within the leader's process, with the mirrors' own credentials.

use std::{collections::BTreeSet, sync::Arc};

use http::Method;
use infinicache_http::Store;
use infinicache_origin::OriginOptions;
use parking_lot::Mutex;

use super::{
    Warmer,
    client::{Client, WarmError},
    item::Item,
};
use crate::{
    file::File, metrics::MirrorMetrics, mirror::Mirror, options::MirrorOptions, storage::Need,
};

/// Returns a client of mirrors that nobody else can reach, and that use their own credentials for
/// every repository. Clients still need the upstream's permission to read what they have cached.
pub(super) fn private_client(
    options: &MirrorOptions,
    origins: &OriginOptions,
    store: &Store,
) -> Result<Client, WarmError> {
    let mut options = options.clone();
    options.mirror_path_prefix = None;
    for spec in options.mirrors.iter_mut() {
        spec.publishes_all = true;
    }
    let mirror = Mirror::new(&options, origins, Some(store), &MirrorMetrics::default());
    let invalid = |_| WarmError::Invalid("a mirror's credentials-file is missing or invalid");
    let mirror = mirror.map_err(invalid)?;
    mirror.storage.used_keys.get_or_init(Mutex::default);
    Ok(Client::Local(mirror))
}

impl Warmer {
    /// Returns the hidden keys of the responses, refusals and seals that a [private](Self::private) client has needed.
    /// The mirror needs them to serve the same requests while its upstream is down.
    pub fn metadata_keys(&self) -> BTreeSet<String> {
        let keys = match &self.client {
            Client::Local(mirror) => mirror.storage.used_keys.get(),
            Client::Remote(..) => None,
        };
        keys.map(|keys| keys.lock().clone()).unwrap_or_default()
    }
}

/// Looks `item` up without downloading it.
pub(super) async fn keys_of(client: &Client, item: &Item) -> Result<Vec<String>, WarmError> {
    let mut response = client
        .send(Method::HEAD, &item.target, &item.headers)
        .await?;
    let Some(file) = response.extensions_mut().remove::<Arc<File>>() else {
        return Err(WarmError::Invalid("the mirror does not cache this file"));
    };
    let cached = file.find(Need::Required).await;
    let cached = cached.map_err(|it| WarmError::Connection(it.into()))?;
    let mut keys = vec![file.key.clone(), cached.key];
    keys.dedup();
    Ok(keys)
}
