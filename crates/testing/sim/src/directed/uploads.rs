//! Scenarios with multipart uploads, whose objects are lists of extents.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_host::simulation::{Barrier, range};

use super::{
    gateway::{ATTEMPTS, fault, kill_leader, runs},
    replicas::begin_with_members,
    stage::{ask, begin, fail_over, instances, pause, reached, set, until_healthy},
};
use crate::{
    clients::reader,
    draw::one_of,
    history::BUCKET,
    pages,
    platform::kill_node,
    s3::{self, Failure, Upload},
    swarm::Size,
    values::{bytes_of, value_id},
    world::{Run, World},
};

const KEY: &str = "parts";
const COPY: &str = "copy";

/// Sends a request from a client's process, which it needs for sockets. Repeats it through random
/// proxies while they are unavailable, as an SDK does.
async fn retry<T, F>(world: &World, request: impl Fn(Run) -> F) -> Result<T, String>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    for _ in 0..ATTEMPTS {
        match reader().spawn(request(one_of(&runs(world)))).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(Failure::Error(code))) if code != "ServiceUnavailable" => return Err(code),
            _ => pause(500, 1_000).await,
        }
    }
    Err("no progress".into())
}

/// An upload that has all its parts.
#[derive(Clone)]
struct Unfinished {
    upload: Upload,
    etags: Vec<String>,
    bytes: Bytes,
}

impl Unfinished {
    /// Uploads `parts` parts, and calls `between` after each.
    async fn new(
        world: &Arc<World>,
        parts: usize,
        between: impl AsyncFn(),
    ) -> Result<Self, String> {
        let keys = [KEY, COPY].map(|key| format!("{BUCKET}/{key}"));
        world.state().other_keys.extend(keys);
        let bytes = Bytes::from(bytes_of(value_id(range(1, 100), Size::Medium)));
        let upload = retry(world, |run| Upload::create(run.s3(), KEY)).await?;
        let mut etags = Vec::new();
        for (number, part) in (1..).zip(bytes.chunks(bytes.len().div_ceil(parts))) {
            let put = |run: Run| {
                let (upload, part) = (upload.clone(), bytes.slice_ref(part));
                async move { upload.put_part(run.s3(), number, part).await }
            };
            etags.push(retry(world, put).await?);
            between().await;
        }
        Ok(Self {
            upload,
            etags,
            bytes,
        })
    }

    async fn complete(self, run: Run) -> Result<(), Failure> {
        self.upload.complete(run.s3(), &self.etags).await
    }

    /// Checks that `key` has the bytes of the parts.
    async fn check(&self, world: &World, key: &'static str) -> Result<(), String> {
        let found = retry(world, |run| s3::get(run.s3(), key)).await?;
        if found != self.bytes {
            return Err(format!("{key} is not the parts of its upload"));
        }
        Ok(())
    }
}

fn report(world: &World, result: Result<(), String>) {
    if let Err(reason) = result {
        world.violation(format!("a multipart upload failed: {reason}"));
    }
}

/// An upload must survive faults between its steps, and the loss of the leader during its
/// completion. A copy, which shares its extents, must survive its deletion.
pub(super) async fn multipart(world: &Arc<World>) {
    begin_with_members(world).await;
    let script = async {
        let upload = Unfinished::new(world, 3, async || fault(world).await).await?;
        let complete = |run| upload.clone().complete(run);
        let interrupt = async {
            pause(0, 300).await;
            kill_leader(world);
        };
        tokio::join!(biased; retry(world, complete), interrupt).0?;
        upload.check(world, KEY).await?;
        // A client whose response was lost completes the upload again.
        retry(world, complete).await?;
        upload.check(world, KEY).await?;

        retry(world, |run| s3::copy(run.s3(), KEY, COPY)).await?;
        until_healthy(world).await;
        fault(world).await;
        retry(world, |run| s3::delete_key(run.s3(), KEY)).await?;
        fault(world).await;
        upload.check(world, COPY).await
    };
    report(world, script.await);
}

/// The leader is killed when the object is on the nodes and the upload still is. If the upload went
/// on, a repeated completion could replace a later write.
pub(super) async fn ended_upload(world: &Arc<World>) {
    let run = begin(world).await;
    let script = async {
        let upload = Unfinished::new(world, 2, async || {}).await?;
        until_healthy(world).await;
        let before_install = Barrier::new(&run.process, "install");
        reader().spawn(upload.clone().complete(run.clone()));
        if !reached(&before_install).await {
            return Ok(());
        }
        fail_over(world, &run).await;
        upload.check(world, KEY).await?;
        let put = |run: Run| {
            let upload = upload.upload.clone();
            async move { upload.put_part(run.s3(), 3, "late".into()).await }
        };
        match retry(world, put).await {
            Err(code) if code == "NoSuchUpload" => Ok(()),
            other => Err(format!("a part after the completion got {other:?}")),
        }
    };
    report(world, script.await);
}

/// Some extents are lost, and the leader is killed before it has dropped their object. The object
/// must then be whole or missing.
pub(super) async fn lost_extent(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    until_healthy(world).await;
    // With few parts, the two victims would rarely share one.
    let Ok(upload) = Unfinished::new(world, 12, async || {}).await else {
        return;
    };
    if retry(world, |run| upload.clone().complete(run))
        .await
        .is_err()
    {
        return;
    }
    until_healthy(world).await;
    let _before_drop = Barrier::new(&run.process, "drop_incomplete");
    let mut nodes = instances(world);
    for _ in 0..=world.swarm.parity {
        let node = nodes.swap_remove(range(0, nodes.len() as u64) as usize);
        kill_node(world, &node);
    }
    until_healthy(world).await;
    fail_over(world, &run).await;
    let found = retry(world, |run| s3::get(run.s3(), KEY)).await;
    if found.is_ok_and(|it| it != upload.bytes) {
        world.violation("an object that has lost an extent was read".into());
    }
}

/// A completion must not widen the code, which would rewrite the parts. One write of the whole
/// object would need a wider code.
pub(super) async fn narrow_upload(world: &Arc<World>) {
    let run = begin(world).await;
    let script = async {
        let part = Bytes::from(vec![7; 100 << 10]);
        let upload = retry(world, |run| Upload::create(run.s3(), KEY)).await?;
        let mut etags = Vec::new();
        for number in 1..=4 {
            let put = |run: Run| {
                let (upload, part) = (upload.clone(), part.clone());
                async move { upload.put_part(run.s3(), number, part).await }
            };
            etags.push(retry(world, put).await?);
        }
        let bytes = part.repeat(etags.len()).into();
        let parts = Unfinished {
            upload,
            etags,
            bytes,
        };
        retry(world, |run| parts.clone().complete(run)).await?;
        pause(1_000, 1_500).await;
        let metrics = reader().spawn(pages::metrics(run.admin())).await;
        let metrics = metrics.ok().and_then(Result::ok).ok_or("no metrics")?;
        let width = metrics["infinicache_proxy_code_width"];
        let rewrites = metrics["infinicache_proxy_reencoded_objects_total"];
        if width > 3 || rewrites > 0 {
            return Err(format!("{rewrites} rewrites for a width of {width}"));
        }
        parts.check(world, KEY).await?;
        retry(world, |run| s3::delete_key(run.s3(), KEY)).await
    };
    report(world, script.await);
}
