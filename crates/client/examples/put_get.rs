//! Stores a file in the cache, reads it back, and prints how long each step took.
//!
//! ```text
//! cargo run -p infinicache-client --example put_get -- localhost:6378 model.safetensors
//! ```

use std::{env, error::Error, time::Instant};

use infinicache_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [address, file] = &arguments[..] else {
        return Err("usage: put_get <host:port> <file>".into());
    };
    run(&Client::connect([address]).await?, file).await
}

pub(crate) async fn run(cache: &Client, file: &str) -> Result<(), Box<dyn Error>> {
    let value = std::fs::read(file)?;
    let start = Instant::now();
    let version = cache.put(file, value.clone()).await?;
    let (size, took) = (value.len(), start.elapsed());
    println!("put {size} bytes in {took:?}: version {version}");

    let start = Instant::now();
    let copy = cache.get(file).await?;
    println!("got {} bytes in {:?}", copy.len(), start.elapsed());
    assert!(
        copy == value,
        "the value read differs from the value written"
    );
    Ok(())
}
