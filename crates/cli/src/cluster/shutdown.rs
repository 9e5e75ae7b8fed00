//! Stops the proxies of a local cache.

use std::time::Duration;

use futures_util::future::join_all;

use super::proxy::ProxyProcess;

/// How long a proxy may take to finish its requests.
const PROXY_GRACE: Duration = Duration::from_secs(5);

/// Stops all proxies concurrently, so that none takes over from another.
pub(super) async fn stop_proxies(proxies: &mut [ProxyProcess]) {
    join_all(proxies.iter_mut().map(|it| it.stop(PROXY_GRACE))).await;
}
