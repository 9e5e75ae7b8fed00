//! Uploads a file to the bucket `models`, lists the bucket, and reads the file back into a buffer.
//!
//! ```text
//! cargo run -p infinicache-client --example bucket -- FILE
//! ```

use std::{env, error::Error, path::Path};

use infinicache_client::{BucketClient, ListOptions, ObjectOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let file = env::args_os().nth(1).ok_or("usage: bucket FILE")?;
    // The address is INFINICACHE_SERVERS, and by default that of `infinicache up`.
    run(&BucketClient::from_env()?, Path::new(&file)).await
}

pub(crate) async fn run(client: &BucketClient, file: &Path) -> Result<(), Box<dyn Error>> {
    let bucket = client.bucket("models");
    let name = file.file_name().ok_or("the path has no file name")?;
    let key = format!("uploads/{}", name.display());

    let content = tokio::fs::read(file).await?;
    let pieces = vec![content.clone().into()];
    bucket.put(&key, pieces, &ObjectOptions::default()).await?;

    // This is the first page of the listing. `next_token` leads to the next.
    let uploads = ListOptions::default().prefix("uploads/");
    for object in bucket.list(&uploads).await?.objects {
        println!("{}: {} bytes", object.key, object.size);
    }

    // With the ETag, the read fails if another client has replaced the object since `stat`.
    let object = bucket.stat(&key).await?;
    let mut buffer = vec![0; object.size.try_into()?];
    let mut ranges = [(0, &mut buffer[..])];
    bucket
        .read_ranges_into(&key, Some(&object.etag), &mut ranges)
        .await?;
    assert!(buffer == content, "the object differs from the file");
    println!("read {key} back");
    Ok(())
}
