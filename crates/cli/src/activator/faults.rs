//! Simulated Knative faults, for tests. They are disabled by default.
//!
//! [`lifecycle`](super::lifecycle) applies start faults. Wake faults are applied here, before the
//! request reaches the state machine.

use std::{future, time::Duration};

use axum::{
    body::Body,
    http::{Response, StatusCode},
};
use serde::Deserialize;

/// The path of a wake, after the node's name.
const WAKE: &str = "/wake";

/// The faults that are injected into one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Faults {
    /// The fault for new processes.
    pub start: Start,
    /// The fault for wakes.
    pub wakes: Wakes,
}

/// The behavior of a newly started process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// No fault: it is healthy as soon as its health check passes.
    #[default]
    Well,
    /// It exits before it becomes healthy.
    Fails,
    /// It never becomes healthy.
    Hangs,
    /// It takes at least this many milliseconds to become healthy.
    SlowMs(u32),
}

impl Start {
    /// Returns the minimum time from the start of a process until it counts as healthy.
    pub fn delay(self) -> Duration {
        match self {
            Self::SlowMs(millis) => Duration::from_millis(millis.into()),
            Self::Well | Self::Fails | Self::Hangs => Duration::ZERO,
        }
    }
}

/// The handling of wake requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wakes {
    /// No fault: the wake is forwarded to the node.
    #[default]
    Forwarded,
    /// The activator responds with 500.
    Refused,
    /// The activator responds with 200 and an invalid body.
    Garbage,
    /// The activator responds with 200, but does not forward the wake.
    Swallowed,
    /// The activator never responds.
    Hanging,
}

impl Wakes {
    /// Returns the injected response to a request for `path`, or `None` to forward the request.
    pub(super) async fn injected_response(self, path: &str) -> Option<Response<Body>> {
        if path != WAKE {
            return None;
        }
        let (status, body) = match self {
            Self::Forwarded => return None,
            Self::Refused => (StatusCode::INTERNAL_SERVER_ERROR, "injected fault\n".into()),
            Self::Garbage => (StatusCode::OK, b"\0\xff{\"".repeat(1 << 14).into()),
            Self::Swallowed => (StatusCode::OK, Body::from("{}")),
            Self::Hanging => future::pending().await,
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_parse_from_json() {
        let read = |text| serde_json::from_str::<Faults>(text);
        assert_eq!(read("{}").unwrap(), Faults::default());
        let slow = read(r#"{"start": {"slow_ms": 700}, "wakes": "hanging"}"#).unwrap();
        assert_eq!(slow.start.delay(), Duration::from_millis(700));
        assert_eq!(slow.wakes, Wakes::Hanging);
        assert!(read(r#"{"wake": "hanging"}"#).is_err());
        assert!(read(r#"{"start": "badly"}"#).is_err());
    }

    #[tokio::test]
    async fn only_wakes_are_intercepted() {
        assert!(Wakes::Refused.injected_response("/healthz").await.is_none());
        assert!(Wakes::Forwarded.injected_response("/wake").await.is_none());
        let refused = Wakes::Refused.injected_response("/wake").await.unwrap();
        assert_eq!(refused.status(), StatusCode::INTERNAL_SERVER_ERROR);
        let garbage = Wakes::Garbage.injected_response("/wake").await.unwrap();
        assert_eq!(garbage.status(), StatusCode::OK);
    }
}
