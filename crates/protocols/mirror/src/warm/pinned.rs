//! Warms pinned content within the leader's process, with the mirrors' own credentials.

use std::{collections::BTreeSet, time::Duration};

use http::{HeaderMap, Method};
use infinicache_http::Store;
use infinicache_origin::OriginOptions;
use infinicache_wire::pins::{FilePages, PAGES_HEADER};
use parking_lot::Mutex;

use super::{
    client::{Client, WarmError},
    item::Item,
};
use crate::{metrics::MirrorMetrics, mirror::Mirror, options::MirrorOptions};

/// How often a pin asks again about a public file of an unchanged commit. It grants nothing, and with `auth-ttl`, a pin
/// of 600 files would use up the public hub's limit.
const FILE_CHECK_INTERVAL: Duration = Duration::from_hours(24);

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
        spec.auth_ttl = FILE_CHECK_INTERVAL;
    }
    let mirror = Mirror::new(&options, origins, Some(store), &MirrorMetrics::default());
    let invalid = |_| WarmError::Invalid("a mirror's credentials-file is missing or invalid");
    let mirror = mirror.map_err(invalid)?;
    mirror.storage.used_keys.get_or_init(Mutex::default);
    Ok(Client::Local(mirror))
}

/// Returns the keys that the mirrors of a private `client` have looked for.
pub(super) fn metadata_keys(client: &Client) -> BTreeSet<String> {
    match client {
        Client::Local(mirror) if let Some(keys) = mirror.storage.used_keys.get() => {
            keys.lock().clone()
        }
        _ => BTreeSet::new(),
    }
}

/// Looks `item` up without downloading it.
pub(super) async fn pages_of(client: &Client, item: &Item) -> Result<FilePages, WarmError> {
    let mut headers = HeaderMap::clone(&item.headers);
    headers.insert(PAGES_HEADER, 1.into());
    let response = client.send(Method::HEAD, &item.target, &headers).await?;
    let json = response.headers().get(PAGES_HEADER);
    let pages = json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok());
    let reason = "the mirror does not cache this file, or is an older release";
    pages.ok_or(WarmError::Invalid(reason))
}
