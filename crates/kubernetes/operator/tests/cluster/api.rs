//! An API server in memory: as much of one as an operator can tell.
//!
//! It knows resource versions, uids and generations, who manages which field, the subresources
//! `status` and `scale`, preconditions and watches. Rights
//! are those that `deploy/operator` gives: anything else is refused, and what was used is remembered.
//!
//! - [`store`]: the objects, and what became of them;
//! - [`fields`]: who manages what, and what it means to apply a document;
//! - [`admission`]: what is filled in before an object is kept, of caches by their [`schema`];
//! - [`request`]: what is asked of which object;
//! - [`answer`]: what is done, and said to it; [`refusal`]: what is said if it is not;
//! - [`faults`]: what goes wrong on the way.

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

/// An API server, and all that it knows. Clones are handles to the same.
#[derive(Clone, Default)]
pub(crate) struct Api(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

/// What an API server knows.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) store: Store,
    /// What may be done; anything, unless the test restricts it.
    pub(crate) granted: Option<BTreeSet<Right>>,
    /// What was done.
    pub(crate) used: BTreeSet<Right>,
    /// How many requests would have changed something.
    pub(crate) writes: Vec<String>,
    pub(crate) faults: Faults,
    /// Requests of these kinds are never answered.
    pub(crate) hung: BTreeSet<Right>,
}

impl Api {
    /// A client, each request of which is answered here.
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

    /// Serves the same over HTTP, for programs, until the test ends; where that is.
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

    /// What is known, to look at or to change without a request.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap()
    }

    /// Tells watches that something has changed.
    pub(crate) fn tell(&self) {
        self.0.changed.send_replace(());
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }
}

/// What an infallible stream of bytes is made of.
pub(crate) type Line = Result<bytes::Bytes, Infallible>;
