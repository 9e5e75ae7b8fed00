//! A cache as an [`ObjectStore`].

mod copy;
mod error;
mod object;
mod upload;

use std::{collections::BTreeSet, fmt, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use infinicache_remote::Overwrite;
use object_store::{
    Attributes, CopyMode, CopyOptions, Error as StoreError, GetOptions, GetResult,
    GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions as StorePutOptions, PutPayload, PutResult, Result, path::Path,
};

use self::{
    copy::copy,
    error::{failed, generic, without_attributes},
    object::{object_meta, put_result},
    upload::CacheUpload,
};
use crate::{
    error::{Error, ErrorKind},
    handle::Client,
    metadata::{Metadata, Version},
    options::PutOptions,
};

/// Objects that are deleted or looked at at once.
const AT_ONCE: usize = 16;

/// A cache as an [`ObjectStore`]: for DataFusion, `parquet`, and whatever else reads and writes by
/// that trait.
///
/// **It forgets.** What a cache has no room for it evicts, and an object is `NotFound` then. So keep
/// nothing in it that cannot be had again.
///
/// ```
/// # infinicache_local::run(async |address| {
/// # let client = infinicache_client::Client::connect([address]).await?;
/// use infinicache_client::CacheStore;
/// use object_store::{ObjectStore, ObjectStoreExt, path::Path};
///
/// let store = CacheStore::new(client.clone());
/// let path = Path::from("tables/2026/part-0.parquet");
/// store.put(&path, "...".into()).await?;
/// assert_eq!(client.get("tables/2026/part-0.parquet").await?, "...");
/// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
/// ```
///
/// A path is the key of its object as it is, so other clients of the cache see the same values.
/// Those whose keys are no paths are not listed.
///
/// - **Conditional puts** are atomic: `PutMode::Create`, and `PutMode::Update` with the `e_tag` that a
///   get, a head or a put gave.
/// - **Multipart uploads** go to the nodes as parts come, in the order of the calls of `put_part`. One
///   that waits for a part longer than the client's deadline fails.
/// - **Lists** ask for the metadata of each object, as a cache keeps no directory. An object that is
///   put or deleted meanwhile may be listed twice or not at all.
/// - **Copies** are made by the nodes, with the time to live of the original. A rename is a copy and
///   a delete.
/// - **Attributes** are refused with `NotImplemented`: a value has none. Tags are ignored, as the trait
///   asks for.
/// - **Versions** before the current one are refused with `NotSupported`: they are gone.
#[derive(Clone, Debug)]
pub struct CacheStore {
    client: Client,
    options: PutOptions,
}

impl CacheStore {
    /// The values of a cache as objects.
    pub fn new(client: Client) -> Self {
        let options = PutOptions::default();
        Self { client, options }
    }

    /// What is put lives for so long, and for ever unless told.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        let options = self.options.ttl(ttl);
        Self { options, ..self }
    }

    /// The paths below a prefix, in no order; not that of the prefix itself.
    fn paths(&self, prefix: &Path) -> BoxStream<'static, Result<Path>> {
        let below = match prefix.as_ref() {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        let path = |key: bytes::Bytes| {
            let text = str::from_utf8(&key).ok()?;
            Path::parse(text).ok().filter(|path| path.as_ref() == text)
        };
        let keys = self.client.list(below).map_err(generic);
        keys.try_filter_map(move |key| ready(Ok(path(key)))).boxed()
    }
}

impl fmt::Display for CacheStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("infinicache")
    }
}

/// The object at a path; `None` if it is gone meanwhile.
async fn look(client: Client, location: Path) -> Result<Option<ObjectMeta>> {
    match client.stat(location.as_ref()).await {
        Ok(metadata) => Ok(Some(object_meta(location, &metadata))),
        Err(error) if error.is_miss() => Ok(None),
        Err(error) => Err(generic(error)),
    }
}

#[async_trait]
impl ObjectStore for CacheStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: StorePutOptions,
    ) -> Result<PutResult> {
        without_attributes(&options.attributes)?;
        let put = match &options.mode {
            PutMode::Overwrite => self.options,
            PutMode::Create => self.options.if_absent(),
            PutMode::Update(before) => {
                let e_tag = before.e_tag.as_deref().unwrap_or_default();
                let version: Result<Version, Error> = e_tag.parse();
                // What the cache has not said is the tag of no value.
                let stale = |_| Error::new(ErrorKind::PreconditionFailed, "not an e_tag of ours");
                let version = version.map_err(|error| failed(location, stale(error)))?;
                self.options.if_version(version)
            }
        };
        let put = put.size(payload.content_length() as u64);
        let pieces = stream::iter(payload).map(Ok::<_, Error>);
        let stored = self.client.put_stream(location.as_ref(), pieces, put).await;
        match stored {
            Ok(version) => Ok(put_result(version)),
            Err(error)
                if error.kind() == ErrorKind::PreconditionFailed
                    && options.mode == PutMode::Create =>
            {
                Err(StoreError::AlreadyExists {
                    path: location.to_string(),
                    source: error.into(),
                })
            }
            Err(error) => Err(failed(location, error)),
        }
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        without_attributes(&options.attributes)?;
        let upload = CacheUpload::begin(self.client.clone(), location.clone(), self.options);
        Ok(Box::new(upload))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if options.version.is_some() {
            let source = "a cache has the current version alone".into();
            return Err(StoreError::NotSupported { source });
        }
        let wanted = |metadata: &Metadata| {
            let meta = object_meta(location.clone(), metadata);
            options.check_preconditions(&meta)?;
            match &options.range {
                _ if options.head => Ok(0..0),
                None => Ok(0..metadata.size),
                Some(range) => range.as_range(metadata.size).map_err(generic),
            }
        };
        // Nothing is read of what is not wanted.
        let range = |metadata: &Metadata| wanted(metadata).unwrap_or(0..0);
        let opened = self
            .client
            .open_part(location.as_ref().as_bytes(), range)
            .await;
        let download = opened.map_err(|error| failed(location, error))?;
        let metadata = download.metadata();
        wanted(metadata)?;
        Ok(GetResult {
            meta: object_meta(location.clone(), metadata),
            range: download.range(),
            payload: GetResultPayload::Stream(download.map_err(generic).boxed()),
            attributes: Attributes::new(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let client = self.client.clone();
        let delete = move |location: Result<Path>| {
            let client = client.clone();
            async move {
                let location = location?;
                let deleted = client.delete(location.as_ref()).await;
                deleted.map_err(|error| failed(&location, error))?;
                Ok(location)
            }
        };
        locations.map(delete).buffered(AT_ONCE).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let client = self.client.clone();
        let paths = self.paths(prefix.unwrap_or(&Path::ROOT));
        let objects = paths.map_ok(move |path| look(client.clone(), path));
        let objects = objects.try_buffer_unordered(AT_ONCE);
        objects.try_filter_map(|found| ready(Ok(found))).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let root = Path::ROOT;
        let prefix = prefix.unwrap_or(&root);
        let (mut common_prefixes, mut here) = (BTreeSet::new(), BTreeSet::new());
        let mut paths = self.paths(prefix);
        while let Some(path) = paths.try_next().await? {
            let mut parts = path.prefix_match(prefix).into_iter().flatten();
            let Some(child) = parts.next() else { continue };
            if parts.next().is_some() {
                common_prefixes.insert(prefix.clone().join(child));
            } else {
                drop(parts);
                here.insert(path);
            }
        }
        let look = |path| look(self.client.clone(), path);
        let objects = stream::iter(here).map(look).buffered(AT_ONCE);
        Ok(ListResult {
            common_prefixes: common_prefixes.into_iter().collect(),
            objects: objects
                .try_filter_map(|found| ready(Ok(found)))
                .try_collect()
                .await?,
            extensions: Default::default(),
        })
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let overwrite = match options.mode {
            CopyMode::Overwrite => Overwrite::Always,
            CopyMode::Create => Overwrite::Never,
        };
        match copy(&self.client, from.as_ref(), to.as_ref(), overwrite).await {
            Err(error) if error.kind() == ErrorKind::PreconditionFailed => {
                Err(StoreError::AlreadyExists {
                    path: to.to_string(),
                    source: error.into(),
                })
            }
            copied => copied.map_err(|error| failed(from, error)),
        }
    }
}
