//! Sends a node a wake without the secret, to test whether wakes reach it.
//!
//! The node must respond with 401. That shows that the whole path works (DNS, ingress, activator
//! and pod startup), and that callers without the secret are rejected.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Uri, header};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use infinicache_wire::{
    Protocols, RunId, UnknownFields,
    wake::{Lifetimes, Wake},
    wake_answer::{WakeRefusal, WakeRefusalKind},
};
use tokio::time;

use super::facts::WakeOutcome;
use crate::exit::causes;

/// The timeout for a wake. The pod may have to be scheduled and its image pulled.
const DEADLINE: Duration = Duration::from_secs(30);

/// The maximum size of a response body, in bytes.
const MAX_BODY_BYTES: usize = 8 * 1024;

/// The number of characters of an unexpected response to quote.
const QUOTED_CHARS: usize = 120;

/// Posts an unauthenticated wake for `node` to `url`.
pub(super) async fn try_wake(node: &str, url: &str) -> WakeOutcome {
    let seen = time::timeout(DEADLINE, post(node, url)).await;
    seen.unwrap_or_else(|_| WakeOutcome::Unreachable(format!("no response within {DEADLINE:?}")))
}

async fn post(node: &str, url: &str) -> WakeOutcome {
    let target = format!("{}/wake", url.trim_end_matches('/'));
    let target: Uri = match target.parse() {
        Ok(target) => target,
        Err(error) => return WakeOutcome::Unreachable(format!("{url}: {error}")),
    };
    let request = Request::post(target)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(forged(node))))
        .expect("the URI and the header are valid");
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let (head, body) = match client.request(request).await {
        Ok(response) => response.into_parts(),
        Err(error) => return WakeOutcome::Unreachable(causes(&error)),
    };
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let body = body.map_or_else(|_| Bytes::new(), |body| body.to_bytes());
    read(head.status.as_u16(), &body)
}

/// Classifies the response to a wake.
fn read(status: u16, body: &[u8]) -> WakeOutcome {
    let refusal = WakeRefusal::parse(body);
    let is_forged = |refusal: &WakeRefusal| refusal.refused == WakeRefusalKind::Forged;
    if status == 401 && refusal.as_ref().is_some_and(is_forged) {
        return WakeOutcome::RequiresAuth;
    }
    let text = String::from_utf8_lossy(body);
    WakeOutcome::Answered(status, text.trim().chars().take(QUOTED_CHARS).collect())
}

/// Returns a wake that is valid except for its proof.
fn forged(node: &str) -> Vec<u8> {
    let wake = Wake {
        protocols: Protocols::OURS,
        node: node.to_owned(),
        proxy: "doctor.invalid:1".into(),
        session: "doctor".into(),
        epoch: 0,
        run: RunId::default(),
        lifetimes: Lifetimes::default(),
        dry_run: false,
        later: UnknownFields::new(),
        proof: String::new(),
        encrypt_links: Default::default(),
    };
    serde_json::to_vec(&wake).expect("a wake serializes to JSON")
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{Secret, wake::WakeError};

    use super::*;

    #[test]
    fn only_401_with_forged_refusal_passes() {
        let refusal = WakeRefusal::new(WakeRefusalKind::Forged, "no proof").to_line();
        assert_eq!(read(401, &refusal), WakeOutcome::RequiresAuth);
        assert_eq!(
            read(401, b"who are you"),
            WakeOutcome::Answered(401, "who are you".into())
        );
        assert!(matches!(read(200, &refusal), WakeOutcome::Answered(200, _)));
        let other_node = WakeRefusal::new(WakeRefusalKind::OtherNode, "other").to_line();
        assert!(matches!(
            read(409, &other_node),
            WakeOutcome::Answered(409, _)
        ));
    }

    #[test]
    fn wake_is_valid_except_for_proof() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let refused = Wake::parse(&forged("n"), &secret);
        assert!(matches!(refused, Err(WakeError::Forged)));
    }

    #[tokio::test]
    async fn wake_to_closed_port_reports_cause() {
        // A socket that is bound but not listening refuses connections, and reserves its port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let seen = try_wake("n", &format!("http://127.0.0.1:{port}")).await;
        let WakeOutcome::Unreachable(text) = seen else {
            panic!("{seen:?}")
        };
        assert!(text.contains("refused"), "{text}");
        assert!(matches!(
            try_wake("n", "not a url").await,
            WakeOutcome::Unreachable(_)
        ));
    }
}
