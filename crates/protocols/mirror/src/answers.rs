//! Decides which answer of an upstream a client gets, and thereby what it may read.
//!
//! An answer about a branch or a tag is served only if its request began less than
//! `revalidate-after` ago, so a download that starts later than that after a change sees only the
//! new version. Any answer about a branch confirms its commit, and so all answers about that commit.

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
    answer::Answer,
    answer_store::AnswerStore,
    credentials::{Caller, Identity},
    error::MirrorError,
    health::Health,
    metrics::MirrorMetrics,
    question::{Question, Stored, branch_name},
    shared_work::{Outcome, SharedWork},
    storage::Storage,
    upstream::Upstream,
};

/// The minimum wait for the cache while the upstream is down.
const STALE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client that has its own answer waits to learn whether that is public.
const PUBLIC_WAIT: Duration = Duration::from_secs(1);

/// The answers of one upstream.
pub(crate) struct Answers {
    upstream: Arc<Upstream>,
    store: AnswerStore,
    /// How long a request waits for the cache while the upstream is down.
    stale_timeout: Duration,
    metrics: MirrorMetrics,
    asking: SharedWork<(Identity, String), Arc<Answer>>,
    /// The request that is confirming each branch. Its outcome includes the name of its question.
    confirming: SharedWork<(Identity, String), (String, Arc<Answer>)>,
    health: Mutex<Health>,
}

impl Answers {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        storage: Arc<Storage>,
        metrics: MirrorMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            health: Mutex::new(Health::new(upstream.timeout)),
            stale_timeout: STALE_TIMEOUT.max(storage.timeout()),
            store: AnswerStore::new(upstream.clone(), storage),
            upstream,
            metrics,
            asking: SharedWork::default(),
            confirming: SharedWork::default(),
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
        let is_immutable = question.is_immutable();
        let pointer = self.pointer(question, caller);
        let pinned = pointer
            .as_ref()
            .and_then(|it| question.pinned(it.version.as_ref()?));
        let at_commit = match &pinned {
            Some(pinned) => self.fresh(pinned, caller).await,
            None => None,
        };
        let asking = match (pointer, at_commit) {
            (Some(pointer), Some(answer)) if self.is_fresh(&pointer, false) => return Ok(answer),
            (Some(pointer), Some(answer)) => self.confirm(question, caller, pointer, answer),
            (pointer, _) => {
                if let Some(answer) = self.fresh(question, caller).await {
                    return Ok(answer);
                }
                self.ask(question, caller, pointer.is_some(), None)
            }
        };

        let began = clock::now();
        let wait = self.health.lock().wait(is_immutable, began);
        let result = match clock::within(wait, asking.clone()).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(error)) => Some(error),
            None => None,
        };
        // Clients can cause an overload, and so could keep a refusal from being seen.
        let max_age = match result {
            Some(MirrorError::Overloaded) => self.upstream.spec.auth_ttl,
            _ => Duration::MAX,
        };
        let older = async {
            let answer = Stored::open(&self.store, caller)
                .await?
                .latest(question)
                .await?;
            answer.is_within(max_age).then_some(answer)
        };
        let older = clock::within(self.stale_timeout, older.boxed());
        let older = match result {
            Some(_) => older.await,
            None => {
                self.health.lock().record_silence(began, clock::now());
                tokio::select! {
                    biased;
                    Ok(answer) = asking.clone() => return Ok(answer),
                    older = older => older,
                }
            }
        };
        let Some(answer) = older.flatten() else {
            return asking.await;
        };
        self.metrics.stale.inc();
        Ok(Arc::new(Answer {
            replaces: Some(result.unwrap_or(MirrorError::TimedOut)),
            ..Answer::clone(&answer)
        }))
    }

    /// Like [`Self::get`], but uses no earlier answer.
    pub(crate) fn renew(
        self: &Arc<Self>,
        question: &impl Question,
        caller: &Caller,
    ) -> Outcome<Arc<Answer>> {
        self.ask(question, caller, true, None)
    }

    /// Returns whether `answer` may be served without asking the upstream.
    fn is_fresh(&self, answer: &Answer, is_immutable: bool) -> bool {
        let spec = &self.upstream.spec;
        // Another process's answer does not count, because its clock may be ahead.
        answer.is_within(spec.auth_ttl)
            && (is_immutable || answer.is_within(spec.ttl) && self.is_recent(answer.began))
    }

    /// Returns whether a request from `began` has seen every change that a client must see now.
    fn is_recent(&self, began: Option<Instant>) -> bool {
        let limit = self.upstream.spec.revalidate_after;
        limit.is_none_or(|limit| began.is_some_and(|it| clock::now() - it < limit))
    }

    /// Returns the answer to exactly this question, if the upstream need not be asked.
    async fn fresh(&self, question: &impl Question, caller: &Caller) -> Option<Arc<Answer>> {
        let name = question.name();
        let is_fresh = |it: &Answer| self.is_fresh(it, question.is_immutable());
        let own = self.store.own(caller, &name).filter(|it| is_fresh(it));
        let is_personal = question.is_personal() && caller.credentials.is_some();
        if is_personal && own.is_some() {
            return own;
        }
        let public = self.store.fresh_public(caller, &name, is_fresh).await;
        public.filter(|_| !is_personal).or(own)
    }

    /// Returns the last answer in this process that names the commit of the question's branch.
    fn pointer(&self, question: &impl Question, caller: &Caller) -> Option<Arc<Answer>> {
        let name = branch_name(question.branch()?);
        let known = [
            self.store.public_copy(caller, &name),
            self.store.own(caller, &name),
        ];
        known.into_iter().flatten().max_by_key(|it| it.at_ms)
    }

    /// Returns `answer` if the branch still has the commit of `pointer`, and otherwise a new one.
    /// All questions about the branch share one request for that.
    fn confirm(
        self: &Arc<Self>,
        question: &impl Question,
        caller: &Caller,
        pointer: Arc<Answer>,
        answer: Arc<Answer>,
    ) -> Outcome<Arc<Answer>> {
        let (answers, own, own_caller) = (self.clone(), question.clone(), caller.clone());
        let public = Some(answer.clone()).filter(|it| it.is_public);
        let ask = move || answers.ask(&own, &own_caller, true, public.clone());
        let (name, ask_first) = (question.name(), ask.clone());
        let first_name = name.clone();
        let work = async move { Ok((first_name, ask_first().await?)) };
        let key = self
            .store
            .key(caller, &branch_name(question.branch().unwrap_or_default()));
        let can_join = |began, _| self.is_recent(Some(began));
        let shared = self
            .confirming
            .run_unless((caller.identity(), key), can_join, work.boxed());
        let confirmed = async move {
            match shared.await {
                Ok((asked, other)) if asked == name => Ok(other),
                Ok((_, other)) if other.is_granted() && other.version == pointer.version => {
                    Ok(answer)
                }
                // A limit on another kind of request need not apply to this one.
                Err(error) if !error.is_throttled() => Err(error),
                _ => ask().await,
            }
        };
        confirmed.boxed().shared()
    }

    /// Asks on behalf of `caller`, and without its credentials if it is unknown whether the answer
    /// is public. `has_pointer` tells that some version of the question's branch is known, and
    /// `at_commit` is the public answer for that version.
    fn ask(
        self: &Arc<Self>,
        question: &impl Question,
        caller: &Caller,
        has_pointer: bool,
        at_commit: Option<Arc<Answer>>,
    ) -> Outcome<Arc<Answer>> {
        let (name, auth_ttl) = (question.name(), self.upstream.spec.auth_ttl);
        let public = at_commit.or_else(|| self.store.public_copy(caller, &name));
        let is_new = !has_pointer && public.is_none() && self.store.own(caller, &name).is_none();
        let own = self.start(question, caller.clone(), is_new);
        if caller.credentials.is_none() || self.store.is_private(caller, &name) {
            return own;
        }
        let (answers, question, anonymous) = (self.clone(), question.clone(), caller.anonymous());
        let is_personal = question.is_personal();
        let ask_anonymously = move || answers.start(&question, anonymous.clone(), false);
        // Anonymous requests have the lowest limit, so they do not repeat what is known.
        let known = public.filter(|it| it.is_within(auth_ttl));
        let started = known.is_none().then(&ask_anonymously);
        let either = async move {
            let own = own.await;
            let public = match known.filter(|it| own.as_ref().is_ok_and(|own| own.agrees_with(it)))
            {
                Some(known) => Some(known),
                None => {
                    let public = started.unwrap_or_else(ask_anonymously);
                    clock::within(PUBLIC_WAIT, public)
                        .await
                        .and_then(Result::ok)
                }
            };
            match (own, public.filter(|it| it.is_granted())) {
                (Ok(own), _) if is_personal && own.is_granted() => Ok(own),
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
        question: &impl Question,
        caller: Caller,
        is_new: bool,
    ) -> Outcome<Arc<Answer>> {
        let id = (caller.identity(), self.store.key(&caller, &question.name()));
        let is_immutable = question.is_immutable();
        let can_join = |began, is_awaited: bool| {
            // A client that has timed out and retries would otherwise never get a first answer.
            let is_retry = is_new && !is_awaited;
            let may_be_dead = clock::now() - began > self.upstream.timeout * 3;
            !may_be_dead && (is_immutable || is_retry || self.is_recent(Some(began)))
        };
        let (answers, question) = (self.clone(), question.clone());
        let work = async move {
            let (upstream, began, at_ms) = (&answers.upstream, clock::now(), clock::unix_ms());
            let result = match question.ask(upstream, &caller).await {
                Err(MirrorError::Upstream(OriginError::Denied(status))) => Ok(Answer {
                    status: status.as_u16(),
                    ..Answer::default()
                }),
                result => result.map_err(|it| it.after(clock::now() - began, upstream.timeout)),
            };
            match result {
                Ok(_) => answers.health.lock().record_answer(began, clock::now()),
                Err(_) => answers.health.lock().record_silence(began, clock::now()),
            }
            let mut answer = result.inspect_err(|error| upstream.log(error))?;
            answer.began = Some(began);
            answer.at_ms = at_ms;
            answer.is_public = caller.credentials.is_none() && answer.is_granted();
            let answer = Arc::new(answer);
            // Answers are ordered by `at_ms`, so a request that follows this one needs a higher one.
            if clock::unix_ms() == at_ms {
                time::sleep(Duration::from_millis(1)).await;
            }
            answers.record(&question, &caller, &answer);
            Ok(answer)
        };
        self.asking.run_unless(id, can_join, work.boxed())
    }

    /// Returns whether `answer` is a refusal by an intermediary that says nothing about the content.
    fn is_incidental(&self, answer: &Answer) -> bool {
        answer.is_page
            && match answer.status {
                // In front of a private installation, it may come from a login proxy.
                403 => self.upstream.spec.is_public_hub(),
                401 | 410 | 451 => false,
                status => status >= 400,
            }
    }

    fn record(&self, question: &impl Question, caller: &Caller, answer: &Arc<Answer>) {
        if caller.credentials.is_none() && self.is_incidental(answer) {
            return;
        }
        self.store.put(caller, &question.name(), answer.clone());
        if !answer.is_granted() {
            if caller.credentials.is_none() {
                self.store.withdraw(caller, &question.name(), answer);
            }
            return;
        }
        let Some(version) = answer.version.as_ref().filter(|_| !question.is_immutable()) else {
            return;
        };
        if let Some(pinned) = question.pinned(version) {
            self.store.put(caller, &pinned.name(), answer.clone());
        }
        if let Some(branch) = question.branch() {
            let pointer = Answer {
                body: bytes::Bytes::new(),
                ..Answer::clone(answer)
            };
            self.store
                .put(caller, &branch_name(branch), Arc::new(pointer));
        }
    }
}
