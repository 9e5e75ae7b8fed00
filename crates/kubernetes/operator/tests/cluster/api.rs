//! An in-memory Kubernetes API server with the features that the operator relies on.
//!
//! It supports resource versions, UIDs, generations, field managers, the `status` and `scale`
//! subresources, preconditions and watches. It can enforce RBAC rules, and records which
//! permissions were used.
//!
//! - [`store`]: the objects and their change history;
//! - [`fields`]: field management and server-side apply;
//! - [`admission`]: defaulting, and validation of caches against their [`schema`];
//! - [`request`]: request parsing;
//! - [`answer`]: request handling; [`refusal`]: error responses;
//! - [`faults`]: fault injection.

pub(crate) mod admission;
pub(crate) mod answer;
pub(crate) mod faults;
pub(crate) mod fields;
pub(crate) mod refusal;
pub(crate) mod request;
pub(crate) mod schema;
pub(crate) mod store;

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard},
};

use axum::{Router, body::Body};
use http::{Request, Response};
use http_body_util::BodyExt;
use kube::{Client, client::Body as KubeBody};
use tokio::{net::TcpListener, sync::watch};

use self::{faults::Faults, request::Right, store::Store};

/// A handle to an in-memory API server. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Api(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

/// The state of the API server.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) store: Store,
    /// The granted permissions, or `None` to allow everything.
    pub(crate) granted: Option<BTreeSet<Right>>,
    /// The permissions that were used.
    pub(crate) used: BTreeSet<Right>,
    /// A log of the mutating requests.
    pub(crate) writes: Vec<String>,
    /// The minor version of Kubernetes, if it is not 34.
    pub(crate) minor_version: Option<&'static str>,
    /// The paths of the further API groups that discovery finds.
    pub(crate) discovered: Vec<&'static str>,
    /// A mutating admission rule for Deployments.
    pub(crate) mutate: Option<fn(&mut serde_json::Value)>,
    pub(crate) faults: Faults,
    /// Requests that need one of these permissions never get a response.
    pub(crate) hung: BTreeSet<Right>,
    /// Requests whose URI contains this text never get a response.
    pub(crate) hung_uri: Option<&'static str>,
    /// True while watches stay open but deliver nothing.
    pub(crate) are_watches_silent: bool,
    /// The method and URI of each request, once a test has set this.
    pub(crate) requests: Option<Vec<String>>,
}

impl Api {
    /// Returns a client that sends its requests to this server in-process.
    pub(crate) fn client(&self) -> Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<KubeBody>| {
            let api = api.clone();
            async move {
                match api.exchange(request).await {
                    Some(response) => Ok::<Response<Body>, tower::BoxError>(response),
                    None => Err("connection reset".into()),
                }
            }
        });
        Client::new(service, "default")
    }

    /// Serves the API over HTTP until the test ends, and returns the address.
    pub(crate) async fn serve(&self) -> SocketAddr {
        let api = self.clone();
        let answer = async move |request: Request<Body>| {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes().to_vec();
            let request = Request::from_parts(head, KubeBody::from(body));
            api.exchange(request).await.unwrap()
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().fallback(answer);
        tokio::spawn(async { axum::serve(listener, routes).await });
        address
    }

    /// Locks the state, to read or change it without a request.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap()
    }

    /// Wakes all watches.
    pub(crate) fn notify_watches(&self) {
        self.0.changed.send_replace(());
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }
}

/// One line of a watch response.
pub(crate) type Line = Result<bytes::Bytes, Infallible>;
