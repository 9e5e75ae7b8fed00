//! [`BucketClient`], [`Bucket`] and the operations that transfer no object.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use http::Method;
use infinicache_remote::NodeLinks;
use infinicache_sigv4::IN_PATH;
use infinicache_wire::{
    s3_direct::EXHAUSTIVE,
    write_back::{ORDER_HEADER, WRITES_TO_ORIGIN_HEADER},
};
use percent_encoding::utf8_percent_encode;
use quick_xml::escape::escape;

use super::{
    documents::{self, BucketList, ObjectList},
    endpoint::{Addresses, Endpoint},
    gateways::Gateways,
    object_info::{ObjectInfo, ObjectPage, ReadTotals},
    options::{BucketOptions, ListOptions},
    request::Request,
};
use crate::{
    address::{
        probe::{Api, Server},
        site::Site,
        variables::{Variables, describe},
    },
    error::{Error, ErrorKind},
};

/// The number of keys in one DeleteObjects request. Even if they are long and all their characters
/// are escaped, they fit into its document.
const DELETE_BATCH: usize = 500;

/// A client for the buckets of one cache. It sees the same objects as S3 clients, and uses the same
/// access keys.
///
/// Clones share their connections, and any number of tasks can use them concurrently.
///
/// # Failover
///
/// Requests that fail are retried for [`BucketOptions::failover_wait`]. As with other S3 clients, a
/// change whose response was lost is sent again. If that fails too, the error is
/// [`ErrorKind::OutcomeUnknown`].
///
/// # Cancellation
///
/// Any future may be dropped at any time. A cancelled write stores all of its object or nothing.
#[derive(Clone, Debug)]
pub struct BucketClient {
    pub(super) gateways: Arc<Gateways>,
}

/// A handle to one bucket.
///
/// Its methods fail with [`ErrorKind::NotFound`] if the bucket does not exist, and with
/// [`ErrorKind::Unauthorized`] if the access key lacks the grant.
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(super) gateways: Arc<Gateways>,
    name: String,
}

impl BucketOptions {
    /// Creates a client that connects on first use, and spreads its connections over `addresses`.
    ///
    /// All addresses must belong to one cache. Each is the `http://` or `https://` URL of its S3 port or its mirror,
    /// or the [address of its Redis port](crate::Client::connect). The other two are asked for the S3 port.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if there is no address or no tokio runtime, or if an address
    /// or the CA file is invalid.
    pub fn build<A: AsRef<str>>(
        self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<BucketClient, Error> {
        let sites = addresses.into_iter().map(|it| Site::parse(it.as_ref()));
        let sites: Vec<Site> = sites.collect::<Result<_, _>>()?;
        let endpoints = sites.iter().map(|site| Endpoint::new(site.clone(), &self));
        let endpoints = endpoints.collect();
        let addresses = Arc::new(Addresses::new(sites, &self));
        let gateways = Arc::new(Gateways::new(addresses, endpoints, self)?);
        Ok(BucketClient { gateways })
    }
}

impl BucketClient {
    /// Creates a client from environment variables.
    ///
    /// The addresses are `INFINICACHE_SERVERS`, separated by commas, or else `AWS_ENDPOINT_URL`, or else
    /// `127.0.0.1:6378`. The access key is `INFINICACHE_ACCESS_KEY_ID` with `INFINICACHE_SECRET_ACCESS_KEY`, or
    /// else `AWS_ACCESS_KEY_ID` with `AWS_SECRET_ACCESS_KEY`. The CA file is `INFINICACHE_CA_FILE`, or else
    /// `AWS_CA_BUNDLE`. `INFINICACHE_MIRROR_URL` and `HF_ENDPOINT` can name the [mirror](Self::mirror_url).
    ///
    /// # Errors
    ///
    /// See [`BucketOptions::build`]. Also fails if only half of the access key is set.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(&Variables::of_process())
    }

    fn from_variables(variables: &Variables<'_>) -> Result<Self, Error> {
        BucketOptions::from_variables(variables)?.build(variables.servers())
    }

    /// Returns the URL of the cache's mirror. It is the first of these:
    ///
    /// 1. [`BucketOptions::mirror_url`], which [`Self::from_env`] takes from `INFINICACHE_MIRROR_URL`;
    /// 2. after `from_env`, `HF_ENDPOINT` if a mirror answers there;
    /// 3. the port that the cache names;
    /// 4. `http://127.0.0.1:9001` if a mirror answers there.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the cache has no mirror. Also fails if the cache is unreachable, is too old
    /// to name its mirror, or is behind a forwarded port.
    pub async fn mirror_url(&self) -> Result<String, Error> {
        let url = self.gateways.addresses.mirror_url().await;
        url.map(str::to_owned)
    }

    /// Checks that a cache's mirror answers at [`Self::mirror_url`], which a variable may have set to anything.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if another server answers.
    pub async fn check_mirror(&self) -> Result<(), Error> {
        let addresses = &self.gateways.addresses;
        let url = addresses.mirror_url().await?;
        let site = Site::of_url(url).map_or_else(|| Site::parse(url), Ok)?;
        if addresses.dialer.identify(&site).await?.api() == Some(Api::Mirror) {
            return Ok(());
        }
        let text = format!("{} is not the mirror of an infinicache", describe(&site));
        Err(Error::new(ErrorKind::InvalidInput, text))
    }

    /// Returns a client that reads a model's files as the keys `NAME/resolve/COMMIT/FILE` of the bucket `OWNER`. It
    /// uses the mirror at `url`, or else [this cache's](Self::mirror_url), and sends the hub's `token`.
    ///
    /// # Errors
    ///
    /// See [`BucketOptions::build`].
    pub fn mirror(&self, url: Option<&str>, token: Option<&str>) -> Result<Self, Error> {
        let options = self.options().for_mirror(token);
        if let Some(url) = url {
            return options.mirror_url(url).build([url]);
        }
        let addresses = self.gateways.addresses.clone();
        let endpoints = vec![Endpoint::MirrorOf(addresses.clone())];
        let gateways = Arc::new(Gateways::new(addresses, endpoints, options)?);
        Ok(Self { gateways })
    }

    /// Returns how many bytes this client and its clones have read, and where they came from.
    pub fn read_totals(&self) -> ReadTotals {
        *self.gateways.read_totals.lock()
    }

    /// Returns whether the cache has an S3 port, which it lacks without buckets.
    ///
    /// # Errors
    ///
    /// Fails if the cache is unreachable, or if the address does not lead to that port.
    pub async fn has_gateway(&self) -> Result<bool, Error> {
        let Err(error) = self.gateways.connect(&mut self.gateways.retry()).await else {
            return Ok(true);
        };
        if error.kind() != ErrorKind::InvalidInput {
            return Err(error);
        }
        let Addresses { sites, dialer, .. } = &*self.gateways.addresses;
        match dialer.identify(&sites[0]).await? {
            Server::Cache { ports, .. } if ports.s3.is_none() => Ok(false),
            Server::Older {
                api: Api::Redis,
                s3_port: None,
            } => Ok(false),
            _ => Err(error),
        }
    }

    pub(crate) fn options(&self) -> &BucketOptions {
        &self.gateways.options
    }

    /// Returns a handle to the bucket `name`, without checking that it exists.
    pub fn bucket(&self, name: impl Into<String>) -> Bucket {
        Bucket {
            gateways: self.gateways.clone(),
            name: name.into(),
        }
    }

    /// Returns the names of the buckets that this client may read.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unauthorized`] if the access key is invalid.
    pub async fn list_buckets(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        let mut request = Request::new(Method::GET, "/");
        loop {
            let page: BucketList = documents::parse(&self.gateways.query(&request).await?.1)?;
            names.extend(page.names());
            let Some(token) = page.continuation_token else {
                return Ok(names);
            };
            request = Request::new(Method::GET, "/").parameter("continuation-token", token);
        }
    }

    /// Creates a bucket, unless it exists.
    ///
    /// # Errors
    ///
    /// Fails if the cache runs without `--s3-create-buckets`.
    pub async fn create_bucket(&self, name: &str) -> Result<(), Error> {
        let request = Request::new(Method::PUT, bucket_path(name)?);
        self.gateways.change(&request).await.map(drop)
    }

    /// Deletes a bucket that a client has created.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if it is not empty.
    pub async fn delete_bucket(&self, name: &str) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, bucket_path(name)?);
        self.gateways.change(&request).await.map(drop)
    }
}

impl Bucket {
    /// Returns the description of an object, without reading it.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn stat(&self, key: &str) -> Result<ObjectInfo, Error> {
        self.stat_version(key, None).await
    }

    pub(super) async fn stat_version(
        &self,
        key: &str,
        etag: Option<&str>,
    ) -> Result<ObjectInfo, Error> {
        self.head(key, self.read_request(Method::HEAD, key, etag)?)
            .await
    }

    pub(super) async fn head(&self, key: &str, request: Request) -> Result<ObjectInfo, Error> {
        let (headers, _) = self.gateways.query(&request).await?;
        ObjectInfo::from_headers(key, &headers)
    }

    /// Returns whether a write or a delete also changes the bucket's origin, or `None` if the cache is too old to say.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the bucket does not exist.
    pub async fn writes_to_origin(&self) -> Result<Option<bool>, Error> {
        let request = self.bucket_request(Method::HEAD)?;
        let (headers, _) = self.gateways.query(&request).await?;
        let value = headers.get(WRITES_TO_ORIGIN_HEADER);
        Ok(value.map(|value| value != "false"))
    }

    /// Returns one page of the bucket's objects.
    ///
    /// # Errors
    ///
    /// Fails if the bucket's origin cannot be listed.
    pub async fn list(&self, options: &ListOptions) -> Result<ObjectPage, Error> {
        let mut request = self
            .bucket_request(Method::GET)?
            .parameter("list-type", 2)
            .parameter("encoding-type", "url");
        for (name, value) in &options.parameters {
            request = request.parameter(name, value);
        }
        let (headers, body) = self.gateways.query(&request).await?;
        let list: ObjectList = documents::parse(&body)?;
        list.into_page(headers.contains_key(EXHAUSTIVE))
            .ok_or_else(|| Error::invalid_response("the listing is malformed"))
    }

    /// Returns all pages of a listing, each when it is polled for. The stream ends after an error of
    /// [`list`](Self::list).
    pub fn pages(&self, options: ListOptions) -> BoxStream<'_, Result<ObjectPage, Error>> {
        let pages = stream::try_unfold(Some(options), async |options| {
            let Some(options) = options else {
                return Ok(None);
            };
            let page = self.list(&options).await?;
            let next = page.next_token.clone().map(|token| options.token(token));
            Ok(Some((page, next)))
        });
        Box::pin(pages)
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    ///
    /// After [`ErrorKind::OutcomeUnknown`], it may or may not have been deleted.
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, self.path(key)?);
        self.gateways.change(&request).await.map(drop)
    }

    /// Like [`Self::delete`], but a write-back bucket flushes it in any order relative to other such deletes.
    ///
    /// # Errors
    ///
    /// See [`Self::delete`].
    pub async fn delete_unordered(&self, key: &str) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, self.path(key)?).header(ORDER_HEADER, "any");
        self.gateways.change(&request).await.map(drop)
    }

    /// Deletes those of `keys` that exist, in batches.
    ///
    /// # Errors
    ///
    /// Returns the first error. Other keys may have been deleted.
    pub async fn delete_many<K: AsRef<str>>(&self, keys: &[K]) -> Result<(), Error> {
        for batch in keys.chunks(DELETE_BATCH) {
            let mut document = String::from("<Delete><Quiet>true</Quiet>");
            for key in batch {
                document.extend(["<Object><Key>", &escape(key.as_ref()), "</Key></Object>"]);
            }
            let request = self
                .bucket_request(Method::POST)?
                .parameter("delete", "")
                .body(vec![(document + "</Delete>").into()]);
            self.gateways.change(&request).await?;
        }
        Ok(())
    }

    /// Copies an object with its metadata to a bucket of the same client. No bytes pass through this
    /// process.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if `key` does not exist.
    pub async fn copy(&self, key: &str, to: &Self, to_key: &str) -> Result<(), Error> {
        if !Arc::ptr_eq(&self.gateways, &to.gateways) {
            let text = "cannot copy between the buckets of different clients";
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        let request = Request::new(Method::PUT, to.path(to_key)?)
            .header("x-amz-copy-source", self.path(key)?);
        self.gateways.change(&request).await.map(drop)
    }

    /// Returns whether a transfer of this client has reached no node, so that its bytes had to pass through a gateway.
    pub fn found_nodes_unreachable(&self) -> bool {
        self.gateways
            .nodes
            .as_ref()
            .is_some_and(NodeLinks::were_unreachable)
    }

    pub(super) fn bucket_request(&self, method: Method) -> Result<Request, Error> {
        Ok(Request::new(method, bucket_path(&self.name)?))
    }

    /// Returns a request that fails unless the object has `etag`, if that is given.
    pub(super) fn read_request(
        &self,
        method: Method,
        key: &str,
        etag: Option<&str>,
    ) -> Result<Request, Error> {
        let request = Request::new(method, self.path(key)?);
        Ok(match etag {
            Some(etag) => request.header("if-match", etag),
            None => request,
        })
    }

    /// Returns the encoded path of an object.
    pub(super) fn path(&self, key: &str) -> Result<String, Error> {
        // With an empty key, the request would apply to the bucket.
        if !(1..=1024).contains(&key.len()) {
            let text = format!("a key must have 1 to 1024 bytes, not {}", key.len());
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        Ok(format!(
            "{}/{}",
            bucket_path(&self.name)?,
            utf8_percent_encode(key, IN_PATH)
        ))
    }
}

fn bucket_path(name: &str) -> Result<String, Error> {
    if name.is_empty() || name.contains('/') {
        return Err(Error::new(
            ErrorKind::InvalidInput,
            format!("invalid bucket name {name:?}"),
        ));
    }
    Ok(format!("/{}", utf8_percent_encode(name, IN_PATH)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn variables_choose_the_addresses_and_the_key() {
        let all = [
            ("AWS_ENDPOINT_URL", "http://service:9000"),
            ("AWS_ACCESS_KEY_ID", "trainer"),
            ("AWS_SECRET_ACCESS_KEY", "hunter2"),
            ("INFINICACHE_SERVERS", "front-1:1, front-2:1"),
            ("INFINICACHE_ACCESS_KEY_ID", "loader"),
            ("INFINICACHE_SECRET_ACCESS_KEY", "hunter3"),
        ];
        let with_first = |count: usize| {
            let get = |name: &str| Some(all[..count].iter().find(|it| it.0 == name)?.1.into());
            BucketClient::from_variables(&Variables(&get)).map(|it| format!("{it:?}"))
        };
        assert!(with_first(1).unwrap().contains("\"service\""));
        assert!(with_first(2).is_err());
        let client = with_first(4).unwrap();
        assert!(client.contains("\"front-2\"") && client.contains("trainer"));
        assert!(!client.contains("\"service\"") && !client.contains("hunter2"));
        assert!(with_first(5).is_err());
        assert!(with_first(6).unwrap().contains("loader"));
    }
}
