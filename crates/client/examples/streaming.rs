//! Streams a file into the cache and back out, without holding it in memory.
//!
//! ```text
//! cargo run -p infinicache-client --example streaming -- localhost:6378 backup.tar copy.tar
//! ```

use std::{env, error::Error};

use infinicache_client::{Client, PutOptions};
use tokio::{fs::File, io};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [address, from, to] = &arguments[..] else {
        return Err("usage: streaming <host:port> <file> <copy>".into());
    };
    run(&Client::connect([address]).await?, from, to).await
}

pub(crate) async fn run(cache: &Client, from: &str, to: &str) -> Result<(), Box<dyn Error>> {
    let file = File::open(from).await?;
    let size = file.metadata().await?.len();
    let options = PutOptions::default().size(size);
    cache.put_reader(from, file, options).await?;

    let mut download = cache.open(from).await?;
    let mut copy = File::create(to).await?;
    let copied = io::copy_buf(&mut download, &mut copy).await?;
    copy.sync_all().await?;
    println!("copied {copied} bytes from {from} to {to}");
    Ok(())
}
