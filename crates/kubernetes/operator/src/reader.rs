//! Reads the API for the reconciles of one cache, and remembers the responses.
//!
//! A reconcile that uses remembered responses may only conclude that there is nothing to do. Before it
//! changes anything it calls `Reader::require_fresh`, which makes it start over with new reads.

use std::{collections::BTreeMap, sync::Arc};

use hyper::Request;
use kube::{
    Client, Error, Resource,
    api::{DynamicObject, GetParams, ListParams, ObjectList},
    core::{self, Status},
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::Instant;

use crate::{kinds::Kind, names::Names, resource::Cache};

/// The API responses from which a cache was last reconciled. Does not implement `Debug`, because some are
/// Secrets.
pub struct Reader {
    client: Client,
    /// By path and query.
    responses: Mutex<BTreeMap<String, Response>>,
    /// True if some responses are from an earlier reconcile.
    is_reused: bool,
}

struct Response {
    /// The text takes a fraction of the memory of the parsed objects.
    body: Result<Arc<str>, Box<Status>>,
    requested_at: Instant,
    subject: Subject,
}

/// What a response describes, which decides how often it is refreshed.
#[derive(Clone, Copy)]
enum Subject {
    /// The cache or its objects of one kind, which have a watch.
    Watched(Kind),
    /// A Secret. The operator has no permission to watch them.
    Secret,
    /// The cluster's features or the doormen, which rarely change.
    Cluster,
}

/// How many times as often the other responses are refreshed as those of [`Subject::Cluster`].
const CLUSTER_SLOWDOWN: u32 = 4;

/// A reconcile needs current responses, but has remembered ones.
#[derive(Debug, thiserror::Error)]
#[error("the cache must be read again")]
struct NotFresh;

/// Returns whether `error` comes from [`Reader::require_fresh`].
pub(crate) fn is_not_fresh(error: &Error) -> bool {
    matches!(error, Error::Service(source) if source.is::<NotFresh>())
}

impl Reader {
    /// Creates a reader that has read nothing.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            responses: Mutex::default(),
            is_reused: false,
        }
    }

    /// Makes the next reconcile read everything again.
    pub(crate) fn forget(&mut self) {
        self.responses.get_mut().clear();
        self.is_reused = false;
    }

    /// Makes the next reconcile use the responses of the last one.
    pub(crate) fn keep(&mut self) {
        self.is_reused = true;
    }

    /// Returns whether all responses belong to the current reconcile.
    pub(crate) fn is_fresh(&self) -> bool {
        !self.is_reused
    }

    /// Fails unless all responses belong to the current reconcile.
    pub(crate) fn require_fresh(&self) -> Result<(), Error> {
        if self.is_reused {
            return Err(Error::Service(NotFresh.into()));
        }
        Ok(())
    }

    /// Repeats the oldest request whose response could change unnoticed. `watched_since` returns the time
    /// from which the watch of a kind has reported every change.
    pub(crate) async fn refresh_one(
        &self,
        watched_since: impl Fn(Kind) -> Option<Instant>,
    ) -> Result<(), Error> {
        let staleness = |response: &Response| {
            let age = response.requested_at.elapsed();
            let is_before = |since| since < response.requested_at;
            match response.subject {
                Subject::Watched(kind) if watched_since(kind).is_some_and(is_before) => None,
                Subject::Watched(_) | Subject::Secret => Some(age),
                Subject::Cluster => Some(age / CLUSTER_SLOWDOWN),
            }
        };
        let oldest = self
            .responses
            .lock()
            .iter()
            .filter_map(|(uri, response)| Some((staleness(response)?, uri, response.subject)))
            .max_by_key(|(staleness, ..)| *staleness)
            .map(|(_, uri, subject)| (uri.clone(), subject));
        match oldest {
            Some((uri, subject)) => self.request(uri, subject).await.map(drop),
            None => Ok(()),
        }
    }

    /// Returns a cache, if it exists.
    pub(crate) async fn cache(&self, namespace: &str, name: &str) -> Result<Option<Cache>, Error> {
        let uri = object_uri(Kind::CACHE, namespace, name)?;
        unless_missing(self.read(uri, Subject::Watched(Kind::CACHE)).await)
    }

    /// Replaces the remembered cache by the response to a write of its status.
    pub(crate) fn replace_cache(&self, cache: &Cache) -> Result<(), Error> {
        let namespace = cache.metadata.namespace.as_deref().unwrap_or_default();
        let name = cache.metadata.name.as_deref().unwrap_or_default();
        let uri = object_uri(Kind::CACHE, namespace, name)?;
        if let Some(response) = self.responses.lock().get_mut(&uri) {
            response.body = Ok(json!(cache).to_string().into());
        }
        Ok(())
    }

    /// Returns a cache's objects of one kind.
    pub(crate) async fn parts(
        &self,
        kind: Kind,
        names: &Names,
    ) -> Result<Vec<DynamicObject>, Error> {
        let uri = list_uri(kind, Some(&names.namespace), &names.all())?;
        let list: ObjectList<_> = self.read(uri, Subject::Watched(kind)).await?;
        Ok(list.items)
    }

    /// Returns the objects with these `labels` in `namespace`, or in the cluster.
    pub(crate) async fn list(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &str,
    ) -> Result<Vec<DynamicObject>, Error> {
        let list: ObjectList<_> = self
            .read(list_uri(kind, namespace, labels)?, Subject::Cluster)
            .await?;
        Ok(list.items)
    }

    /// Returns an object, if it exists.
    pub(crate) async fn get(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<Option<DynamicObject>, Error> {
        let subject = match kind {
            Kind::SECRET => Subject::Secret,
            _ => Subject::Cluster,
        };
        unless_missing(self.read(object_uri(kind, namespace, name)?, subject).await)
    }

    /// Returns the document at `path`, such as `/version`.
    pub(crate) async fn document<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.read(path.to_owned(), Subject::Cluster).await
    }

    async fn read<T: DeserializeOwned>(&self, uri: String, subject: Subject) -> Result<T, Error> {
        let remembered = self.responses.lock().get(&uri).map(|it| it.body.clone());
        let body = match remembered {
            Some(body) => body,
            None => self.request(uri, subject).await?,
        };
        serde_json::from_str(&body.map_err(Error::Api)?).map_err(Error::SerdeError)
    }

    /// Sends a request, and remembers the response unless it is a transient failure.
    async fn request(
        &self,
        uri: String,
        subject: Subject,
    ) -> Result<Result<Arc<str>, Box<Status>>, Error> {
        let request = Request::get(&uri).body(Vec::new());
        let request = request.map_err(Error::HttpError)?;
        let requested_at = Instant::now();
        let body = match self.client.request_text(request).await {
            Ok(text) => Ok(text.into()),
            Err(Error::Api(status)) if [403, 404].contains(&status.code) => Err(status),
            Err(error) => return Err(error),
        };
        let response = Response {
            body: body.clone(),
            requested_at,
            subject,
        };
        self.responses.lock().insert(uri, response);
        Ok(body)
    }
}

fn collection(kind: Kind, namespace: Option<&str>) -> core::Request {
    core::Request::new(DynamicObject::url_path(&kind.resource(), namespace))
}

fn object_uri(kind: Kind, namespace: &str, name: &str) -> Result<String, Error> {
    let request = collection(kind, Some(namespace)).get(name, &GetParams::default());
    Ok(request.map_err(Error::BuildRequest)?.uri().to_string())
}

fn list_uri(kind: Kind, namespace: Option<&str>, labels: &str) -> Result<String, Error> {
    let request = collection(kind, namespace).list(&ListParams::default().labels(labels));
    Ok(request.map_err(Error::BuildRequest)?.uri().to_string())
}

fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Api(status)) if status.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
