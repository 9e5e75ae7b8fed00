//! Starts the pod of a node that runs without Knative, and finds its address for a wake.
//!
//! The proxy scales the node's Deployment itself, so a wake neither waits for the operator nor fails
//! without it. The operator scales idle nodes back to zero.

use std::{collections::BTreeMap, io, time::Duration};

use http::Uri;
use kube::{
    Api,
    api::{DynamicObject, Patch, PatchParams},
};
use serde_json::json;
use tokio::{sync::watch::Receiver, time};

/// How long a wake waits for the first lists before it uses the URL that it already has.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The route of each node, by name.
pub(super) type Routes = BTreeMap<String, Route>;

/// The destination of a node's wakes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The Deployment has no replicas at this generation.
    Stopped(Option<i64>),
    /// The Deployment has a replica, but no pod runs yet.
    Starting,
    /// A pod accepts wakes at this URL.
    Running(Uri),
}

/// The counterpart of Knative's activator for nodes that are Deployments.
#[derive(Debug)]
pub struct Activator {
    deployments: Api<DynamicObject>,
    routes: Receiver<Option<Routes>>,
}

impl Activator {
    pub(super) fn new(deployments: Api<DynamicObject>, routes: Receiver<Option<Routes>>) -> Self {
        Self {
            deployments,
            routes,
        }
    }

    /// Starts `node` if it is stopped, and returns the URL of its pod once that runs. Returns `known`
    /// for a node that discovery has not listed. The caller is responsible for the timeout.
    ///
    /// # Errors
    ///
    /// Fails if the Deployment cannot be scaled, or the watcher has stopped.
    pub async fn activate(&self, node: &str, known: Uri) -> io::Result<Uri> {
        let mut routes = self.routes.clone();
        let _ = time::timeout(LIST_TIMEOUT, routes.wait_for(Option::is_some)).await;
        let route_in = |all: &Option<Routes>| all.as_ref()?.get(node).cloned();
        loop {
            let route = route_in(&routes.borrow());
            match route {
                None => return Ok(known),
                Some(Route::Running(url)) => return Ok(url),
                Some(Route::Starting) => {}
                Some(Route::Stopped(_)) => self.start(node).await.map_err(io::Error::other)?,
            }
            let changed = routes.wait_for(|all| route_in(all) != route);
            changed.await.map_err(io::Error::other)?;
        }
    }

    async fn start(&self, node: &str) -> kube::Result<()> {
        let patch = Patch::Merge(json!({ "spec": { "replicas": 1 } }));
        let params = PatchParams::default();
        self.deployments
            .patch_scale(node, &params, &patch)
            .await
            .map(drop)
    }
}
