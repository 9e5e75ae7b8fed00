//! Decides which answer of an upstream a client gets, and thereby what it may read.
//!
//! An answer is *public* if the upstream gave it to an anonymous request. Only those are stored in
//! the cache, and outlive their time while the upstream is down. Any other answer stays in this
//! process, for the credentials that obtained it, and never for longer than `auth-ttl`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_host::clock;
use infinicache_origin::OriginError;
use parking_lot::Mutex;

use crate::{
    answer::{Answer, AnswerMap, answer_map},
    credentials::{Caller, Identity},
    error::MirrorError,
    metrics::MirrorMetrics,
    shared_work::{Outcome, SharedWork},
    storage::{Need, Storage},
    upstream::Upstream,
};

/// How long the upstream may take to answer. A hub's client gives up after 10 s.
const ASK_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a request waits for the upstream if it can get an older answer instead.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The wait that replaces `STALE_AFTER` for `SLOW_FOR` after the upstream was too slow.
const STALE_AFTER_SLOW: Duration = Duration::from_millis(250);
const SLOW_FOR: Duration = Duration::from_secs(10);

/// How long a request waits for the cache while the upstream is down.
const STALE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum age of an answer that is served because the upstream limits requests.
const THROTTLED_MAX_AGE: Duration = Duration::from_secs(3600);

/// How long a client that has its own answer waits to learn whether that is public.
const PUBLIC_WAIT: Duration = Duration::from_secs(1);

/// A request for metadata.
pub(crate) trait Question: Clone + Send + Sync + 'static {
    /// Returns a name for it that is unique within its repository.
    fn name(&self) -> String;

    /// Returns whether it names a commit or a digest.
    fn is_immutable(&self) -> bool;

    /// Returns whether clients with credentials may get more than the public answer.
    fn is_personal(&self) -> bool {
        false
    }

    /// Returns the branch that it names, if other questions name that too.
    fn branch(&self) -> Option<&str> {
        None
    }

    /// Returns the same question about the commit or digest `version`.
    fn pinned(&self, version: &str) -> Option<Self>;

    /// Asks the upstream.
    fn ask<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Answer, MirrorError>>;
}

/// The answers of one upstream.
pub(crate) struct Answers {
    upstream: Arc<Upstream>,
    storage: Arc<Storage>,
    metrics: MirrorMetrics,
    /// The answers that are not public. Those for anonymous clients are refusals.
    own: AnswerMap<(Identity, String)>,
    asking: SharedWork<(Identity, String), Arc<Answer>>,
    slow_until: Mutex<Option<Instant>>,
}

impl Answers {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        storage: Arc<Storage>,
        metrics: MirrorMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            storage,
            metrics,
            own: answer_map(),
            asking: SharedWork::default(),
            slow_until: Mutex::default(),
        })
    }

    /// Returns the answer for `caller`, which may be a refusal.
    ///
    /// # Errors
    ///
    /// Fails if the upstream does and the caller may have no older answer.
    pub(crate) async fn get(
        self: &Arc<Self>,
        question: &impl Question,
        caller: &Caller,
    ) -> Result<Arc<Answer>, MirrorError> {
        let (key, spec) = (self.key(caller, &question.name()), &self.upstream.spec);
        let ttl = if question.is_immutable() {
            spec.auth_ttl
        } else {
            spec.ttl.min(spec.auth_ttl)
        };
        let denial = self.storage.copy(&self.denial_key(caller));
        let is_fresh = |it: &Answer| it.is_within(ttl) && is_still_public(it, denial.as_deref());
        let public = self
            .storage
            .get_unless(&key, is_fresh)
            .await
            .filter(|it| is_fresh(it));
        let is_personal = question.is_personal() && caller.credentials.is_some();
        let fresh = public.clone().filter(|_| !is_personal);
        if let Some(answer) = fresh.or_else(|| self.own_answer(caller, &key, ttl)) {
            return Ok(answer);
        }

        let anonymous = self.own.get(&(None, key));
        let may_be_public = public.is_none() && anonymous.is_none_or(|it| !it.is_within(ttl));
        let asking = self.ask(question, caller, may_be_public);
        let is_slow = self.slow_until.lock().is_some_and(|it| clock::now() < it);
        let wait = if is_slow {
            STALE_AFTER_SLOW
        } else {
            STALE_AFTER
        };
        let result = clock::within(wait, asking.clone()).await;
        if let Some(Ok(answer)) = result {
            return Ok(answer);
        }
        // Clients can cause these two failures, and so could keep a refusal from being seen.
        let is_throttled = self.upstream.questions(&caller.anonymous()).is_throttled();
        let max_age = match result {
            Some(Err(MirrorError::Overloaded)) => spec.auth_ttl,
            _ if is_throttled => THROTTLED_MAX_AGE,
            _ => Duration::MAX,
        };
        let older = self
            .older(question, caller)
            .map(|it| it.filter(|it| it.is_within(max_age)));
        let older = clock::within(STALE_TIMEOUT, older.boxed());
        let older = match result {
            Some(_) => older.await,
            None => tokio::select! {
                biased;
                Ok(answer) = asking.clone() => return Ok(answer),
                older = older => older,
            },
        };
        match (older.flatten(), result) {
            (Some(answer), result) => {
                if result.is_none() && !is_slow {
                    *self.slow_until.lock() = Some(clock::now() + SLOW_FOR);
                }
                self.metrics.stale.inc();
                Ok(answer)
            }
            (None, Some(result)) => result,
            (None, None) => asking.await,
        }
    }

    /// Asks on behalf of `caller`. With `may_be_public`, also asks without its credentials.
    fn ask(
        self: &Arc<Self>,
        question: &impl Question,
        caller: &Caller,
        may_be_public: bool,
    ) -> Outcome<Arc<Answer>> {
        let own = self.start(question, caller.clone());
        if caller.credentials.is_none() || !may_be_public {
            return own;
        }
        let (public, is_personal) = (
            self.start(question, caller.anonymous()),
            question.is_personal(),
        );
        let either = async move {
            let own = own.await;
            let public = clock::within(PUBLIC_WAIT, public)
                .await
                .and_then(Result::ok);
            match (own, public.filter(|it| it.is_granted())) {
                (Ok(own), _) if is_personal && own.is_granted() => Ok(own),
                (_, Some(public)) => Ok(public),
                (own, None) => own,
            }
        };
        either.boxed().shared()
    }

    /// Starts one request. It is recorded even if no client waits for it, so that a slow upstream
    /// can still withdraw its permission.
    fn start(self: &Arc<Self>, question: &impl Question, caller: Caller) -> Outcome<Arc<Answer>> {
        let id = (caller.identity(), self.key(&caller, &question.name()));
        let (answers, question) = (self.clone(), question.clone());
        let work = async move {
            let (upstream, at_ms) = (&answers.upstream, clock::unix_ms());
            let result = match clock::within(ASK_TIMEOUT, question.ask(upstream, &caller)).await {
                Some(Err(MirrorError::Upstream(OriginError::Denied(status)))) => Ok(Answer {
                    status: status.as_u16(),
                    ..Answer::default()
                }),
                Some(result) => result,
                None if upstream.questions(&caller).is_throttled() => {
                    Err(OriginError::Throttled.into())
                }
                None => Err(MirrorError::TimedOut),
            };
            let mut answer = result.inspect_err(|error| upstream.log(error))?;
            answer.at_ms = at_ms;
            answer.is_public = caller.credentials.is_none() && answer.is_granted();
            if clock::unix_ms().abs_diff(at_ms) < STALE_AFTER.as_millis() as u64 {
                *answers.slow_until.lock() = None;
            }
            let answer = Arc::new(answer);
            answers.record(&question, &caller, &answer);
            Ok(answer)
        };
        self.asking.run(id, work.boxed())
    }

    fn record(&self, question: &impl Question, caller: &Caller, answer: &Arc<Answer>) {
        let keep = |name: &str, answer: Arc<Answer>| {
            let key = self.key(caller, name);
            if answer.is_public {
                self.own.remove(&(None, key.clone()));
                self.storage.put(key, answer);
            } else {
                self.own.insert((caller.identity(), key), answer);
            }
        };
        keep(&question.name(), answer.clone());
        if answer.is_granted() {
            let Some(version) = answer.version.as_ref().filter(|_| !question.is_immutable()) else {
                return;
            };
            if let Some(pinned) = question.pinned(version) {
                keep(&pinned.name(), answer.clone());
            }
            if let Some(branch) = question.branch() {
                let pointer = Answer {
                    body: bytes::Bytes::new(),
                    ..Answer::clone(answer)
                };
                keep(&branch_name(branch), Arc::new(pointer));
            }
        } else if caller.credentials.is_none() {
            if answer.is_denied() {
                self.storage.put(self.denial_key(caller), answer.clone());
            }
            // The request that led here has copied the cache's answer, if it has one.
            let key = self.key(caller, &question.name());
            if self.storage.copy(&key).is_some_and(|it| it.is_public) {
                self.storage.put(key, answer.clone());
            }
        }
    }

    /// Returns the last answer that `caller` may still have while the upstream is down.
    async fn older(&self, question: &impl Question, caller: &Caller) -> Option<Arc<Answer>> {
        // Without the cache, it is unknown whether another process has seen a refusal.
        let denial = self
            .storage
            .get(&self.denial_key(caller), Need::Required)
            .await
            .ok()?;
        let last = |name: String| {
            let (key, denial) = (self.key(caller, &name), denial.as_deref());
            async move {
                if let Some(own) = self.own_answer(caller, &key, self.upstream.spec.auth_ttl) {
                    return Some(own);
                }
                let public = self.storage.get(&key, Need::Required).await.ok()?;
                public.filter(|it| is_still_public(it, denial))
            }
        };
        // Another question may have shown a newer commit of the branch.
        if let Some(branch) = question.branch()
            && let Some(pointer) = last(branch_name(branch)).await
            && let Some(pinned) = pointer.version.as_ref().and_then(|it| question.pinned(it))
            && let Some(answer) = last(pinned.name()).await
        {
            return Some(answer);
        }
        last(question.name()).await
    }

    fn own_answer(&self, caller: &Caller, key: &str, ttl: Duration) -> Option<Arc<Answer>> {
        let answer = self.own.get(&(caller.identity(), key.to_owned()))?;
        (answer.is_granted() && answer.is_within(ttl)).then_some(answer)
    }

    fn key(&self, caller: &Caller, name: &str) -> String {
        self.upstream.key("answer", &[&caller.repository, name])
    }

    /// Returns the key of the last refusal of an anonymous request for the caller's repository.
    fn denial_key(&self, caller: &Caller) -> String {
        self.upstream.key("denial", &[&caller.repository])
    }
}

fn branch_name(branch: &str) -> String {
    format!("branch {branch}")
}

fn is_still_public(answer: &Answer, denial: Option<&Answer>) -> bool {
    answer.is_public && denial.is_none_or(|it| it.at_ms < answer.at_ms)
}
