//! Decides which answer of an upstream a client gets, and thereby what it may read.
//!
//! An answer is *public* if the upstream gave it to an anonymous request. Only those are stored in
//! the cache, and outlive their time while the upstream is down. Any other answer stays in this
//! process, for the credentials that obtained it, and never for longer than `auth-ttl`.
//!
//! An answer about a branch or a tag is served only if its request began less than
//! `revalidate-after` ago, so a download that starts later than that after a change sees only the
//! new version. Any answer about a branch confirms its commit, and so all answers about that commit.

mod stored;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{
    FutureExt,
    future::{self, BoxFuture},
};
use infinicache_host::clock;
use infinicache_origin::OriginError;
use parking_lot::Mutex;

pub(crate) use self::stored::Stored;
use crate::{
    answer::{Answer, AnswerMap, answer_map},
    credentials::{Caller, Identity},
    error::MirrorError,
    health::Health,
    metrics::MirrorMetrics,
    shared_work::{Outcome, SharedWork},
    storage::Storage,
    upstream::Upstream,
};

/// How long a request waits for the cache while the upstream is down.
const STALE_TIMEOUT: Duration = Duration::from_secs(5);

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

    /// Returns the answer that follows from the stored answers to other questions, if one does.
    fn derive<'a>(&'a self, _: &'a Stored<'a>) -> BoxFuture<'a, Option<Answer>> {
        future::ready(None).boxed()
    }
}

/// The answers of one upstream.
pub(crate) struct Answers {
    upstream: Arc<Upstream>,
    storage: Arc<Storage>,
    metrics: MirrorMetrics,
    /// The answers that are not public. Those for anonymous clients are refusals.
    own: AnswerMap<(Identity, String)>,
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
            upstream,
            storage,
            metrics,
            own: answer_map(),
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
            let answer = Stored::open(self, caller).await?.latest(question).await?;
            answer.is_within(max_age).then_some(answer)
        };
        let older = clock::within(STALE_TIMEOUT.max(self.storage.timeout()), older.boxed());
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
        let key = self.key(caller, &question.name());
        let is_fresh = |it: &Answer| self.is_fresh(it, question.is_immutable());
        let own = self.own_answer(caller, &key).filter(|it| is_fresh(it));
        let is_personal = question.is_personal() && caller.credentials.is_some();
        if is_personal && own.is_some() {
            return own;
        }
        let denial = self.storage.copy(&self.denial_key(caller));
        let is_usable = |it: &Answer| is_fresh(it) && is_still_public(it, denial.as_deref());
        let public = self.storage.get_unless(&key, is_usable).await;
        public.filter(|it| !is_personal && is_usable(it)).or(own)
    }

    /// Returns the last answer in this process that names the commit of the question's branch.
    fn pointer(&self, question: &impl Question, caller: &Caller) -> Option<Arc<Answer>> {
        let key = self.key(caller, &branch_name(question.branch()?));
        let known = [
            self.public_copy(caller, &key),
            self.own_answer(caller, &key),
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
        let key = self.key(caller, &branch_name(question.branch().unwrap_or_default()));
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
        let (key, auth_ttl) = (
            self.key(caller, &question.name()),
            self.upstream.spec.auth_ttl,
        );
        let public = at_commit.or_else(|| self.public_copy(caller, &key));
        let is_new = !has_pointer && public.is_none() && self.own_answer(caller, &key).is_none();
        let own = self.start(question, caller.clone(), is_new);
        let refusal = self.own.get(&(None, key));
        if caller.credentials.is_none() || refusal.is_some_and(|it| it.is_within(auth_ttl)) {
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
        let id = (caller.identity(), self.key(&caller, &question.name()));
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
            answers.record(&question, &caller, &answer);
            Ok(answer)
        };
        self.asking.run_unless(id, can_join, work.boxed())
    }

    fn record(&self, question: &impl Question, caller: &Caller, answer: &Arc<Answer>) {
        let keep = |name: &str, answer: Arc<Answer>| {
            let key = self.key(caller, name);
            let id = (caller.identity(), key.clone());
            let known = [
                self.own.get(&id),
                self.storage.copy(&key).filter(|_| answer.is_public),
            ];
            // A slow request may end after a later one.
            if known.iter().flatten().any(|it| it.began > answer.began) {
                return;
            }
            if answer.is_public {
                self.own.remove(&id);
                self.storage.put(key, answer);
            } else {
                self.own.insert(id, answer);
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

    /// Returns the last answer that the upstream granted to the credentials of `caller`.
    fn own_answer(&self, caller: &Caller, key: &str) -> Option<Arc<Answer>> {
        let answer = self.own.get(&(caller.identity(), key.to_owned()));
        answer.filter(|it| it.is_granted())
    }

    /// Returns this process's copy of a public answer, of any age.
    fn public_copy(&self, caller: &Caller, key: &str) -> Option<Arc<Answer>> {
        let denial = self.storage.copy(&self.denial_key(caller));
        self.storage
            .copy(key)
            .filter(|it| is_still_public(it, denial.as_deref()))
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
