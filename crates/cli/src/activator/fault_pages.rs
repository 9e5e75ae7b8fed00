//! The HTTP routes that tests use to inject faults into nodes.
//!
//! ```text
//! POST /faults/node-3   {"start": "fails"}              new processes exit immediately
//!                       {"start": "hangs"}              new processes never become healthy
//!                       {"start": {"slow_ms": 700}}     they become healthy after 700 ms
//!                       {"wakes": "refused"}            responds with 500
//!                       {"wakes": "garbage"}            responds with 200 and an invalid body
//!                       {"wakes": "swallowed"}          responds with 200 without forwarding
//!                       {"wakes": "hanging"}            never responds
//!                       {}                              clears all faults
//! POST /replace/node-3                                  starts a replacement process
//! POST /replace                                         starts a replacement for every node
//! ```

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};

use super::{faults::Faults, node::NodeHandle, nodes::Activator};

/// Returns the fault injection routes.
pub(super) fn pages(activator: Arc<Activator>) -> Router {
    Router::new()
        .route("/faults/{node}", post(set_faults))
        .route("/replace/{node}", post(replace))
        .route("/replace", post(replace_all))
        .with_state(activator)
}

async fn set_faults(
    State(activator): State<Arc<Activator>>,
    Path(name): Path<String>,
    Json(faults): Json<Faults>,
) -> StatusCode {
    activator
        .nodes
        .get(&name)
        .map_or(StatusCode::NOT_FOUND, |node| {
            node.set_faults(faults);
            StatusCode::NO_CONTENT
        })
}

async fn replace(State(activator): State<Arc<Activator>>, Path(name): Path<String>) -> StatusCode {
    activator
        .nodes
        .get(&name)
        .map_or(StatusCode::NOT_FOUND, |node| {
            node.replace();
            StatusCode::NO_CONTENT
        })
}

async fn replace_all(State(activator): State<Arc<Activator>>) -> StatusCode {
    activator.nodes.values().for_each(NodeHandle::replace);
    StatusCode::NO_CONTENT
}
