//! Decides which response of an upstream a client gets, and thereby what it may read.
//!
//! A response about a branch or a tag is served only if its request began less than
//! `revalidate-after` ago, so a download that starts later than that after a change sees only the
//! new version. Any response about a branch confirms its commit, and so all responses about
//! that commit.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use infinicache_host::clock;
use infinicache_origin::OriginError;
use parking_lot::Mutex;
use tokio::time;

use crate::{
    credentials::{Caller, Identity},
    error::MirrorError,
    health::Health,
    metrics::MirrorMetrics,
    request::{MetadataRequest, Stored, branch_name},
    response::MetadataResponse,
    response_store::ResponseStore,
    shared_work::{Outcome, SharedWork},
    storage::Storage,
    upstream::Upstream,
};

/// The minimum wait for the cache while the upstream is down.
const STALE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client with credentials waits to learn whether a response is public.
const PUBLIC_WAIT: Duration = Duration::from_secs(1);

/// The name and the response of the request that has confirmed a branch, unless none was needed.
type Confirmation = Option<(String, Arc<MetadataResponse>)>;

/// The responses of one upstream.
pub(crate) struct Responses {
    upstream: Arc<Upstream>,
    store: ResponseStore,
    /// How long a request waits for the cache while the upstream is down.
    stale_timeout: Duration,
    metrics: MirrorMetrics,
    fetching: SharedWork<(Identity, String), Arc<MetadataResponse>>,
    /// The request that is confirming each branch.
    confirming: SharedWork<(Identity, String), Confirmation>,
    health: Mutex<Health>,
}

impl Responses {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        storage: Arc<Storage>,
        metrics: MirrorMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            health: Mutex::new(Health::new(upstream.timeout)),
            stale_timeout: STALE_TIMEOUT.max(storage.timeout()),
            store: ResponseStore::new(upstream.clone(), storage),
            upstream,
            metrics,
            fetching: SharedWork::default(),
            confirming: SharedWork::default(),
        })
    }

    /// Returns the response for `caller`, which may be a refusal.
    ///
    /// # Errors
    ///
    /// Fails if the upstream does and the caller may have no older response.
    pub(crate) async fn get(
        self: &Arc<Self>,
        request: &impl MetadataRequest,
        caller: &Caller,
    ) -> Result<Arc<MetadataResponse>, MirrorError> {
        let is_immutable = request.is_immutable();
        let pointer = self.pointer(request, caller);
        let pinned = pointer
            .as_ref()
            .and_then(|it| request.pinned(it.version.as_ref()?));
        let at_commit = match &pinned {
            Some(pinned) => self.fresh(pinned, caller).await,
            None => None,
        };
        let fetching = match (pointer, at_commit) {
            (Some(pointer), Some(response)) if self.is_fresh(&pointer, false) => {
                return Ok(response);
            }
            (Some(pointer), Some(response)) => self.confirm(request, caller, pointer, response),
            (pointer, _) => {
                if let Some(response) = self.fresh(request, caller).await {
                    return Ok(response);
                }
                self.fetch(request, caller, pointer.is_some(), None)
            }
        };

        let began = clock::now();
        let wait = self.health.lock().wait(is_immutable, began);
        let result = match clock::within(wait, fetching.clone()).await {
            Some(Ok(response)) => return Ok(response),
            Some(Err(error)) => Some(error),
            None => None,
        };
        // Clients can cause an overload, and so could keep a refusal from being seen.
        let max_age = match result {
            Some(MirrorError::Overloaded) => self.upstream.spec.auth_ttl,
            _ => Duration::MAX,
        };
        let older = async {
            let response = Stored::open(&self.store, caller)
                .await?
                .latest(request)
                .await?;
            response.is_within(max_age).then_some(response)
        };
        let older = clock::within(self.stale_timeout, older.boxed());
        let older = match result {
            Some(_) => older.await,
            None => {
                self.health.lock().record_silence(began, clock::now());
                tokio::select! {
                    biased;
                    Ok(response) = fetching.clone() => return Ok(response),
                    older = older => older,
                }
            }
        };
        let Some(response) = older.flatten() else {
            return fetching.await;
        };
        self.metrics.stale.inc();
        Ok(Arc::new(MetadataResponse {
            replaces: Some(result.unwrap_or(MirrorError::TimedOut)),
            ..MetadataResponse::clone(&response)
        }))
    }

    /// Like [`Self::get`], but uses no earlier response.
    pub(crate) fn renew(
        self: &Arc<Self>,
        request: &impl MetadataRequest,
        caller: &Caller,
    ) -> Outcome<Arc<MetadataResponse>> {
        self.fetch(request, caller, true, None)
    }

    /// Returns whether `response` may be served without asking the upstream.
    fn is_fresh(&self, response: &MetadataResponse, is_immutable: bool) -> bool {
        let spec = &self.upstream.spec;
        // Another process's response does not count, because its clock may be ahead.
        response.is_within(spec.auth_ttl)
            && (is_immutable || response.is_within(spec.ttl) && self.is_recent(response.began))
    }

    /// Returns whether a request from `began` has seen every change that a client must see now.
    fn is_recent(&self, began: Option<Instant>) -> bool {
        let limit = self.upstream.spec.revalidate_after;
        limit.is_none_or(|limit| began.is_some_and(|it| clock::now() - it < limit))
    }

    /// Returns the response to exactly this request, if the upstream need not be asked.
    async fn fresh(
        &self,
        request: &impl MetadataRequest,
        caller: &Caller,
    ) -> Option<Arc<MetadataResponse>> {
        let name = request.name();
        let is_fresh = |it: &MetadataResponse| self.is_fresh(it, request.is_immutable());
        let own = || self.store.own(caller, &name).filter(|it| is_fresh(it));
        let is_personal = request.is_personal() && caller.credentials.is_some();
        if is_personal && let Some(own) = own() {
            return Some(own);
        }
        let public = self.store.fresh_public(caller, &name, is_fresh).await;
        // Another reader's request may have ended during that lookup.
        public.filter(|_| !is_personal).or_else(own)
    }

    /// Returns the last response in this process that names the commit of the request's branch.
    fn pointer(
        &self,
        request: &impl MetadataRequest,
        caller: &Caller,
    ) -> Option<Arc<MetadataResponse>> {
        let name = branch_name(request.branch()?);
        let known = [
            self.store.public_copy(caller, &name),
            self.store.own(caller, &name),
        ];
        known.into_iter().flatten().max_by_key(|it| it.at_ms)
    }

    /// Returns the commit of the request's branch, if the upstream need not be asked for it.
    fn fresh_version(&self, request: &impl MetadataRequest, caller: &Caller) -> Option<String> {
        let pointer = self.pointer(request, caller);
        pointer
            .filter(|it| self.is_fresh(it, false))?
            .version
            .clone()
    }

    /// Returns `response` if the branch still has the commit of `pointer`, and otherwise a new one.
    /// All requests about the branch share one fetch for that.
    fn confirm(
        self: &Arc<Self>,
        request: &impl MetadataRequest,
        caller: &Caller,
        pointer: Arc<MetadataResponse>,
        response: Arc<MetadataResponse>,
    ) -> Outcome<Arc<MetadataResponse>> {
        let (responses, own, own_caller) = (self.clone(), request.clone(), caller.clone());
        let public = Some(response.clone()).filter(|it| it.is_public);
        let fetch = move || responses.fetch(&own, &own_caller, true, public.clone());
        let name = request.name();
        let work = {
            let (responses, request, caller) = (self.clone(), request.clone(), caller.clone());
            let fetch = fetch.clone();
            async move {
                // Another confirmation may have ended since `pointer` was read.
                if responses.fresh_version(&request, &caller).is_some() {
                    return Ok(None);
                }
                Ok(Some((request.name(), fetch().await?)))
            }
        };
        let key = self
            .store
            .key(caller, &branch_name(request.branch().unwrap_or_default()));
        let can_join = |began, _| self.is_recent(Some(began));
        let shared = self
            .confirming
            .run_unless((caller.identity(), key), can_join, work.boxed());
        let (responses, request, caller) = (self.clone(), request.clone(), caller.clone());
        let confirmed = async move {
            match shared.await {
                Ok(None) if responses.fresh_version(&request, &caller) == pointer.version => {
                    Ok(response)
                }
                Ok(Some((requested, other))) if requested == name => Ok(other),
                Ok(Some((_, other))) if other.is_granted() && other.version == pointer.version => {
                    Ok(response)
                }
                // A limit on another kind of request need not apply to this one.
                Err(error) if !error.is_throttled() => Err(error),
                _ => fetch().await,
            }
        };
        confirmed.boxed().shared()
    }

    /// Fetches on behalf of `caller`, and without its credentials if it is unknown whether the response
    /// is public. `has_pointer` tells that some version of the request's branch is known, and
    /// `at_commit` is the public response for that version.
    fn fetch(
        self: &Arc<Self>,
        request: &impl MetadataRequest,
        caller: &Caller,
        has_pointer: bool,
        at_commit: Option<Arc<MetadataResponse>>,
    ) -> Outcome<Arc<MetadataResponse>> {
        let (name, auth_ttl) = (request.name(), self.upstream.spec.auth_ttl);
        let public = at_commit.or_else(|| self.store.public_copy(caller, &name));
        let is_new = !has_pointer && public.is_none() && self.store.own(caller, &name).is_none();
        if caller.credentials.is_none() || self.store.is_private(caller, &name) {
            return self.start(request, caller.clone(), is_new);
        }
        let (responses, request, caller) = (self.clone(), request.clone(), caller.clone());
        // Anonymous requests have the lowest limit, so they do not repeat what is known.
        let known = public.filter(|it| it.is_within(auth_ttl));
        let began = clock::now();
        let either = async move {
            let fetch_public = async || {
                let fetching = responses.start(&request, caller.anonymous(), false);
                let response = clock::within(PUBLIC_WAIT, fetching).await?.ok()?;
                response.is_granted().then_some(response)
            };
            let fetch_own = || responses.start(&request, caller.clone(), is_new);
            let (own, public) = match known {
                Some(known) => match fetch_own().await {
                    Ok(own) if own.agrees_with(&known) => (Ok(own), Some(known)),
                    own => (own, fetch_public().await),
                },
                None if request.is_personal() => tokio::join!(fetch_own(), fetch_public()),
                // The caller's own request could add nothing to a public response.
                None => match fetch_public().await {
                    Some(public) => return Ok(public),
                    // Another reader that has waited for the same refusal may have been faster.
                    None => match responses.store.own(&caller, &name) {
                        Some(own) if own.began >= Some(began) => return Ok(own),
                        _ => (fetch_own().await, None),
                    },
                },
            };
            match (own, public) {
                (Ok(own), _) if request.is_personal() && own.is_granted() => Ok(own),
                (_, Some(public)) => Ok(public),
                (own, None) => own,
            }
        };
        either.boxed().shared()
    }

    /// Starts one request. It is recorded even if no client waits for it, so that a slow upstream
    /// can still withdraw its permission. `is_new` tells that no version is known yet.
    fn start(
        self: &Arc<Self>,
        request: &impl MetadataRequest,
        caller: Caller,
        is_new: bool,
    ) -> Outcome<Arc<MetadataResponse>> {
        let id = (caller.identity(), self.store.key(&caller, &request.name()));
        let is_immutable = request.is_immutable();
        let can_join = |began, is_awaited: bool| {
            // A client that has timed out and retries would otherwise never get a first response.
            let is_retry = is_new && !is_awaited;
            let may_be_dead = clock::now() - began > self.upstream.timeout * 3;
            !may_be_dead && (is_immutable || is_retry || self.is_recent(Some(began)))
        };
        let (responses, request) = (self.clone(), request.clone());
        let work = async move {
            let (upstream, began, at_ms) = (&responses.upstream, clock::now(), clock::unix_ms());
            let result = match request.fetch(upstream, &caller).await {
                Err(MirrorError::Upstream(OriginError::Denied(status))) => Ok(MetadataResponse {
                    status: status.as_u16(),
                    ..MetadataResponse::default()
                }),
                result => result.map_err(|it| it.after(clock::now() - began, upstream.timeout)),
            };
            match result {
                Ok(_) => responses.health.lock().record_response(began, clock::now()),
                Err(_) => responses.health.lock().record_silence(began, clock::now()),
            }
            let mut response = result.inspect_err(|error| upstream.log(error))?;
            response.began = Some(began);
            response.at_ms = at_ms;
            response.is_public = caller.credentials.is_none() && response.is_granted();
            let response = Arc::new(response);
            // Responses are ordered by `at_ms`, so a request after this one needs a higher one.
            if clock::unix_ms() == at_ms {
                time::sleep(Duration::from_millis(1)).await;
            }
            responses.record(&request, &caller, &response);
            Ok(response)
        };
        self.fetching.run_unless(id, can_join, work.boxed())
    }

    /// Returns whether `response` is a refusal by an intermediary that says nothing about the content.
    fn is_incidental(&self, response: &MetadataResponse) -> bool {
        response.is_page
            && match response.status {
                // In front of a private installation, it may come from a login proxy.
                403 => self.upstream.spec.is_public_hub(),
                401 | 410 | 451 => false,
                status => status >= 400,
            }
    }

    fn record(
        &self,
        request: &impl MetadataRequest,
        caller: &Caller,
        response: &Arc<MetadataResponse>,
    ) {
        if caller.credentials.is_none() && self.is_incidental(response) {
            return;
        }
        self.store.put(caller, &request.name(), response.clone());
        if !response.is_granted() {
            if caller.credentials.is_none() {
                if response.is_denied() && !(request.is_optional() && response.status == 403) {
                    self.store.withdraw_repository(caller, response);
                }
                self.store.withdraw(caller, &request.name(), response);
            }
            return;
        }
        let Some(version) = response
            .version
            .as_ref()
            .filter(|_| !request.is_immutable())
        else {
            return;
        };
        if let Some(pinned) = request.pinned(version) {
            self.store.put(caller, &pinned.name(), response.clone());
        }
        if let Some(branch) = request.branch() {
            let pointer = MetadataResponse {
                body: bytes::Bytes::new(),
                ..MetadataResponse::clone(response)
            };
            self.store
                .put(caller, &branch_name(branch), Arc::new(pointer));
        }
    }
}
