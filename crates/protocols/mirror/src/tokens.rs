//! Answers a registry's challenges with a client's password, or with a token obtained for it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{
    HeaderValue, Method, StatusCode,
    header::{CONTENT_TYPE, WWW_AUTHENTICATE},
};
use infinicache_host::clock;
use infinicache_origin::{OriginError, WebClient, WebRequest, WebResponse};
use quick_cache::sync::Cache;
use serde::Deserialize;
use tokio::sync::Mutex;
use url::{Url, form_urlencoded};

use crate::{
    credentials::{Caller, Credentials, Identity},
    headers::Challenge,
    intermediary::{is_page, unless_throttled},
};

/// The number of tokens that are kept.
const CAPACITY: usize = 1024;

/// The maximum size of a token service's response in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The lifetime of a token that states none, and the longest that is used, in seconds.
const DEFAULT_SECONDS: u64 = 60;
const MAX_SECONDS: u64 = 3600;

/// An `Authorization` header and its expiry. It is locked while it is renewed.
type Slot = Arc<Mutex<Option<(HeaderValue, Instant)>>>;

/// The tokens for one registry, by client and repository. They stay in this process's memory.
pub(crate) struct Tokens {
    slots: Cache<(Identity, String), Slot>,
    /// The client for requests that are sent while a response of another is held.
    spare: WebClient,
    /// How long a token may stand for a password, which may have been revoked since.
    auth_ttl: Duration,
    /// How long a request waits for the token that another is obtaining.
    timeout: Duration,
}

#[derive(Deserialize)]
struct Issued {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Tokens {
    pub(crate) fn new(spare: WebClient, auth_ttl: Duration, timeout: Duration) -> Self {
        let slots = Cache::new(CAPACITY);
        Self {
            slots,
            spare,
            auth_ttl,
            timeout,
        }
    }

    /// Returns whether the credentials of `caller` have been used for its repository.
    pub(crate) fn has_used(&self, caller: &Caller) -> bool {
        self.slots
            .contains_key(&(caller.identity(), caller.repository.clone()))
    }

    /// Sends `request` to the registry at `base`, and again if that asks for other credentials.
    pub(crate) async fn send(
        &self,
        client: &WebClient,
        base: &Url,
        caller: &Caller,
        mut request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        let key = (caller.identity(), caller.repository.clone());
        let slot = self
            .slots
            .get_or_insert_with(&key, || Ok::<_, OriginError>(Slot::default()))?;
        let silent = || OriginError::Unavailable("the token service does not respond".into());
        let lock = || clock::within(self.timeout, slot.lock());
        let sent = lock().await.ok_or_else(silent)?.clone();
        let usable = sent.clone().filter(|it| clock::now() < it.1);
        request.authorization = usable.map(|it| it.0);
        let response = unless_throttled(client.send(request.clone()).await?)?;
        let mut challenge = challenge_of(&response);
        if challenge.is_none() && may_lack_token(&request, &response) {
            challenge = Box::pin(self.ping(base)).await;
        }
        let Some(challenge) = challenge else {
            return Ok(response);
        };
        // A 404 may be meant, so it stands if there is no token to be had. Any other response is
        // dropped, because it counts toward the client's limit, which the next request needs.
        let absence = Some(response).filter(|it| it.status() == StatusCode::NOT_FOUND);
        {
            let mut token = lock().await.ok_or_else(silent)?;
            if *token == sent {
                let client = absence.as_ref().map_or(client, |_| &self.spare);
                let obtaining = obtain(client, base, caller, challenge, request.max_retries);
                let (header, mut lifetime) = match obtaining.await {
                    Err(error) if !error.is_transient() => return absence.ok_or(error),
                    result => result?,
                };
                if caller.credentials.is_some() {
                    lifetime = lifetime.min(self.auth_ttl);
                }
                *token = Some((header, clock::now() + lifetime));
            }
            request.authorization = token.clone().map(|it| it.0);
        }
        drop(absence);
        client.send(request).await
    }

    /// Returns the challenge at `/v2/`. Some registries state it nowhere else.
    async fn ping(&self, base: &Url) -> Option<Challenge> {
        let mut request = WebRequest::new(Method::GET, base.clone());
        let path = format!("{}/v2/", base.path().trim_end_matches('/'));
        request.url.set_path(&path);
        request.max_retries = Some(0);
        challenge_of(&self.spare.send(request).await.ok()?)
    }
}

/// Returns whether `response` may be a refusal only because `request` had no valid token.
fn may_lack_token(request: &WebRequest, response: &WebResponse) -> bool {
    let is_refused = match response.status().as_u16() {
        401 => true,
        403 | 404 => request.authorization.is_none(),
        _ => false,
    };
    is_refused && response.link().is_none()
}

fn challenge_of(response: &WebResponse) -> Option<Challenge> {
    if response.status() != StatusCode::UNAUTHORIZED || response.link().is_some() {
        return None;
    }
    let headers = response.headers().get_all(WWW_AUTHENTICATE).into_iter();
    Challenge::parse(&Vec::from_iter(headers.filter_map(|it| it.to_str().ok())).join(","))
}

/// Returns the `Authorization` header that answers `challenge`, and its lifetime.
async fn obtain(
    client: &WebClient,
    base: &Url,
    caller: &Caller,
    challenge: Challenge,
    max_retries: Option<u32>,
) -> Result<(HeaderValue, Duration), OriginError> {
    let denied = OriginError::Denied(StatusCode::UNAUTHORIZED);
    let password = caller.credentials.as_ref().map(|it| it.header());
    let lifetime = |seconds: u64| Duration::from_secs(seconds.min(MAX_SECONDS));
    let Challenge::Bearer { realm, service } = challenge else {
        return Ok((password.ok_or(denied)?, lifetime(DEFAULT_SECONDS)));
    };
    let mut request = WebRequest::new(Method::GET, client.resolve(base, &realm)?);
    request.max_retries = max_retries;
    // The scope is not the challenge's, so that a token never allows more than this pull.
    let scope = match &*caller.repository {
        "" => "registry:catalog:*".to_owned(),
        repository => format!("repository:{repository}:pull"),
    };
    let parameters = service
        .map(|it| ("service", it))
        .into_iter()
        .chain([("scope", scope)]);
    if let Some(token) = caller
        .credentials
        .as_ref()
        .and_then(Credentials::refresh_token)
    {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([
                ("grant_type", "refresh_token"),
                ("client_id", "infinicache"),
            ])
            .append_pair("refresh_token", &token)
            .extend_pairs(parameters)
            .finish();
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.method = Method::POST;
        request.headers.insert(CONTENT_TYPE, form_type);
        request.body = form.into();
        // A body would follow a redirect to any download host.
        request.is_final = Some(Arc::new(|_| true));
    } else {
        request.url.query_pairs_mut().extend_pairs(parameters);
        request.authorization = password;
    }
    let response = unless_throttled(client.send(request).await?)?;
    // An ingress that has lost the token service refuses nobody.
    let is_lost = response.status() == StatusCode::NOT_FOUND && is_page(&response);
    if response.status().is_client_error() && (!is_lost || caller.credentials.is_some()) {
        return Err(denied);
    }
    let invalid =
        || OriginError::InvalidResponse("the registry's token service sent no token".into());
    let body = response.bytes(MAX_RESPONSE_BYTES).await?;
    let issued: Issued = serde_json::from_slice(&body).map_err(|_| invalid())?;
    let token = [issued.token, issued.access_token]
        .into_iter()
        .flatten()
        .find(|it| !it.is_empty());
    let header = token.and_then(|it| HeaderValue::try_from(format!("Bearer {it}")).ok());
    let mut header = header.ok_or_else(invalid)?;
    header.set_sensitive(true);
    Ok((
        header,
        lifetime(issued.expires_in.unwrap_or(DEFAULT_SECONDS)),
    ))
}
