//! Updates one value concurrently, using compare-and-set so that no update is lost.
//!
//! ```text
//! cargo run -p infinicache-client --example compare_and_set -- localhost:6378
//! ```

use std::env;

use futures_util::future::try_join_all;
use infinicache_client::{Client, Error, ErrorKind, PutOptions};

const KEY: &str = "guests";

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = env::args().nth(1).unwrap_or("localhost:6378".into());
    run(&Client::connect([address]).await?).await
}

pub(crate) async fn run(cache: &Client) -> Result<(), Error> {
    cache.delete(KEY).await?;
    let names = ["Ada", "Grace", "Barbara", "Margaret"];
    try_join_all(names.map(|name| add(cache, name))).await?;

    let guests = cache.get(KEY).await?;
    println!("{}", String::from_utf8_lossy(&guests));
    assert_eq!(guests.split(|&byte| byte == b'\n').count(), names.len());
    Ok(())
}

/// Appends a line to the list, creating the list if it does not exist.
async fn add(cache: &Client, name: &str) -> Result<(), Error> {
    loop {
        let (list, unchanged) = match cache.open(KEY).await {
            Ok(download) => {
                let version = download.metadata().version;
                let list = [&download.bytes().await?, "\n".as_bytes(), name.as_bytes()].concat();
                (list, PutOptions::default().if_version(version))
            }
            Err(error) if error.is_miss() => (name.into(), PutOptions::default().if_absent()),
            Err(error) => return Err(error),
        };
        match cache.put_with(KEY, list, unchanged).await {
            Ok(_) => return Ok(()),
            // Another writer got there first. Read the new value and retry.
            Err(error) if error.kind() == ErrorKind::PreconditionFailed => {}
            Err(error) => return Err(error),
        }
    }
}
