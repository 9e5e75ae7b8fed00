//! The cache-aside pattern: reads from the cache, and falls back to the origin on a miss.
//!
//! ```text
//! cargo run -p infinicache-client --example cache_aside -- localhost:6378
//! ```

use std::{env, time::Duration};

use bytes::Bytes;
use infinicache_client::{Client, Error, PutOptions};

/// Maximum age of a cached page.
const TTL: Duration = Duration::from_secs(300);

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = env::args().nth(1).unwrap_or("localhost:6378".into());
    run(&Client::connect([address]).await?).await
}

pub(crate) async fn run(cache: &Client) -> Result<(), Error> {
    for attempt in ["first", "second"] {
        let page = page(cache, "index.html").await;
        println!("{attempt} request: {} bytes", page.len());
    }
    Ok(())
}

/// Returns a page, rendering it if it is not cached or the cache is unavailable.
async fn page(cache: &Client, name: &str) -> Bytes {
    let key = format!("page:{name}");
    match cache.get(&key).await {
        Ok(page) => return page,
        Err(error) if error.is_miss() => {}
        Err(error) => eprintln!("failed to read {key} from the cache: {error}"),
    }
    let page = render(name).await;
    let stored = cache.put_with(&key, page.clone(), PutOptions::default().ttl(TTL));
    if let Err(error) = stored.await {
        eprintln!("failed to cache {key}: {error}");
    }
    page
}

/// Simulates a database, a file server or an expensive computation.
async fn render(name: &str) -> Bytes {
    println!("rendering {name}");
    format!("<h1>{name}</h1>").into()
}
