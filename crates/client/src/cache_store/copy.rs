//! The value of a key becomes that of another one too.

use std::time::{Duration, UNIX_EPOCH};

use infinicache_host::clock;
use infinicache_remote::Overwrite;

use crate::{
    error::{Error, ErrorKind},
    handle::{Client, no_value},
    options::PutOptions,
};

/// Has the nodes copy a value or, if the keys belong to two caches, does it by itself.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no value, [`ErrorKind::PreconditionFailed`] if there is one that
/// may not be overwritten.
pub(super) async fn copy(
    client: &Client,
    from: &str,
    to: &str,
    overwrite: Overwrite,
) -> Result<(), Error> {
    let (here, there) = (client.proxy(from.as_ref()), client.proxy(to.as_ref()));
    if here.address() != there.address() {
        return send(client, from, to, overwrite).await;
    }
    let is_same = from == to;
    if !is_same {
        let copied = here.control().copy(from.as_ref(), to.as_ref(), overwrite);
        if copied.await.map_err(Error::of_change)? {
            return Ok(());
        }
    }
    if !client.exists(from).await? {
        Err(no_value())
    } else if is_same && overwrite == Overwrite::Always {
        Ok(())
    } else {
        let text = "the other key has a value";
        Err(Error::new(ErrorKind::PreconditionFailed, text))
    }
}

async fn send(client: &Client, from: &str, to: &str, overwrite: Overwrite) -> Result<(), Error> {
    let download = client.open(from).await?;
    let metadata = download.metadata();
    let mut options = PutOptions::default().size(metadata.size);
    if overwrite == Overwrite::Never {
        options = options.if_absent();
    }
    if let Some(end) = metadata.expires_at {
        let now = UNIX_EPOCH + Duration::from_millis(clock::unix_ms());
        options = options.ttl(end.duration_since(now).unwrap_or_default());
    }
    client.put_stream(to, download, options).await.map(drop)
}
