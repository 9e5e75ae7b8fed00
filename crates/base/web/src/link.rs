//! Downloads the ranges of a file by one link, for origins, mirrors and the library.
//!
//! A server may sign its link for the `Range` that it was asked with, and limits requests for links
//! more strictly than downloads. So a link is requested once, without a range, and is used for all
//! ranges until it expires.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use http::StatusCode;
use infinicache_host::clock;
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use crate::rate_limit::is_temporary;

/// How long a download waits for another one's request, which may have a lower
/// priority or a dead connection.
const SHARED_REQUEST_WAIT: Duration = Duration::from_secs(2);

/// A server's own response to a request for a file.
#[derive(Debug)]
pub enum Handling<R, L> {
    /// It responds, possibly after a redirect to this link of its own.
    Responds(R, Option<L>),
    /// It redirects to this link.
    Links(L),
}

/// The failure of a request.
pub trait RequestError: Send {
    /// Returns whether the server is limiting requests.
    fn is_throttled(&self) -> bool;

    /// Returns whether the server is down or busy, so that the same request may succeed later.
    fn is_transient(&self) -> bool;
}

/// The requests that can get one range of a file, with one set of credentials.
#[async_trait]
pub trait RangeRequests: Sync {
    /// A response with any status.
    type Response: Send;
    /// The reason why there is no response.
    type Error: RequestError;
    /// The target of a redirect.
    type Link: Clone + PartialEq + Send + Sync;

    /// Asks the file's own server, and follows only the redirects that stay there.
    async fn send_to_server(
        &self,
        with_range: bool,
    ) -> Result<Handling<Self::Response, Self::Link>, Self::Error>;

    /// Asks the file's own server for the range, and follows all redirects. Also returns the last.
    async fn send_and_follow(&self) -> Result<(Self::Response, Option<Self::Link>), Self::Error>;

    /// Asks `link` for the range. Only a link that `is_new` is worth retries.
    async fn send_to_link(
        &self,
        link: &Self::Link,
        is_new: bool,
    ) -> Result<Self::Response, Self::Error>;

    /// Returns whether the range is known to be the whole file.
    fn is_whole(&self) -> bool;

    /// Returns the status of `response`.
    fn status(response: &Self::Response) -> StatusCode;

    /// Returns whether `response` has the range.
    fn has_range(&self, response: &Self::Response) -> bool;
}

/// The link to one file.
///
/// A link works without credentials, so only requests with the same credentials may share this.
pub struct DownloadLink<L> {
    kept: Mutex<Option<L>>,
    /// Held while the link is requested.
    requesting: tokio::sync::Mutex<()>,
    expects_link: Arc<AtomicBool>,
    /// True if this file is known to have a link, whatever the server does with others.
    has_link: bool,
    /// True if the download host serves a range only by a link that was requested for it.
    needs_link_per_range: AtomicBool,
}

impl<L: Clone + PartialEq> DownloadLink<L> {
    /// Creates one that starts with the link `known`, which must have been requested without a range.
    /// The files of a server share `expects_link`, which is true if it last answered a request for a
    /// part of any file with a link.
    pub fn new(known: Option<L>, expects_link: Arc<AtomicBool>) -> Self {
        Self {
            has_link: known.is_some(),
            kept: Mutex::new(known),
            requesting: tokio::sync::Mutex::default(),
            expects_link,
            needs_link_per_range: AtomicBool::new(false),
        }
    }

    /// Returns the response to a request for a range, which may be a refusal. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the server does, or the download host of a new link.
    pub async fn open<R: RangeRequests<Link = L>>(
        &self,
        requests: &R,
    ) -> Result<R::Response, R::Error> {
        if let Some(link) = self.kept() {
            match self.follow(requests, &link, false).await {
                Ok(response) if requests.has_range(&response) => return Ok(response),
                // A new link would only use up the server's limit too.
                result if is_throttled::<R>(&result) => return result,
                // Servers report an expired link in many different ways.
                _ => {}
            }
        }
        if requests.is_whole() {
            let (response, link) = requests.send_and_follow().await?;
            return Ok(self.keep_after::<R>(response, link));
        }
        let mut was_link_refused = false;
        if !self.needs_link_per_range.load(Relaxed) {
            // Without the range, a server that has the file itself would start to send all of it.
            if !self.has_link
                && !self.expects_link.load(Relaxed)
                && let Handling::Responds(response, link) = requests.send_to_server(true).await?
            {
                return Ok(self.keep_after::<R>(response, link));
            }
            match self.request_link(requests).await? {
                Handling::Responds(response, _) if !R::status(&response).is_success() => {
                    return Ok(response);
                }
                Handling::Responds(..) => self.expects_link.store(false, Relaxed),
                Handling::Links(link) => match self.follow(requests, &link, true).await {
                    Ok(response) if !is_refusal(R::status(&response)) => return Ok(response),
                    Err(error) if error.is_transient() => return Err(error),
                    _ => was_link_refused = true,
                },
            }
        }
        // This is what a client without a cache does.
        let (response, _) = requests.send_and_follow().await?;
        if was_link_refused && R::status(&response).is_success() {
            self.needs_link_per_range.store(true, Relaxed);
        }
        Ok(response)
    }

    /// Requests a link without a range, or takes the one that a concurrent download gets.
    async fn request_link<R: RangeRequests<Link = L>>(
        &self,
        requests: &R,
    ) -> Result<Handling<R::Response, L>, R::Error> {
        let _permit = lead_or_wait(&self.requesting).await;
        if let Some(link) = self.kept() {
            return Ok(Handling::Links(link));
        }
        let link = match requests.send_to_server(false).await? {
            Handling::Responds(response, Some(link)) if R::status(&response).is_success() => link,
            Handling::Links(link) => link,
            responds => return Ok(responds),
        };
        self.expects_link.store(true, Relaxed);
        self.keep(Some(link.clone()));
        Ok(Handling::Links(link))
    }

    /// Asks `link` for the range, and forgets it unless it works.
    async fn follow<R: RangeRequests<Link = L>>(
        &self,
        requests: &R,
        link: &L,
        is_new: bool,
    ) -> Result<R::Response, R::Error> {
        let mut attempt = Attempt {
            kept: &self.kept,
            link,
            works: false,
        };
        let result = requests.send_to_link(link, is_new).await;
        attempt.finish(
            is_throttled::<R>(&result)
                || matches!(&result, Ok(response) if requests.has_range(response)),
        );
        result
    }

    fn kept(&self) -> Option<L> {
        self.kept.lock().clone()
    }

    fn keep(&self, link: Option<L>) {
        *self.kept.lock() = link;
    }

    fn keep_after<R: RangeRequests>(&self, response: R::Response, link: Option<L>) -> R::Response {
        if R::status(&response).is_success() {
            self.keep(link);
        }
        response
    }
}

/// Omits the link, which is a credential.
impl<L> std::fmt::Debug for DownloadLink<L> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DownloadLink").finish_non_exhaustive()
    }
}

/// A use of a link. Dropping it forgets a link that has not worked, which also covers a timeout.
struct Attempt<'a, L: PartialEq> {
    kept: &'a Mutex<Option<L>>,
    link: &'a L,
    works: bool,
}

impl<L: PartialEq> Attempt<'_, L> {
    fn finish(&mut self, works: bool) {
        self.works = works;
    }
}

impl<L: PartialEq> Drop for Attempt<'_, L> {
    fn drop(&mut self) {
        if !self.works {
            // Another download may have replaced it already.
            self.kept.lock().take_if(|kept| kept == self.link);
        }
    }
}

/// Returns the lock of a request that concurrent downloads share, or waits for its holder to finish.
pub async fn lead_or_wait(lock: &tokio::sync::Mutex<()>) -> Option<MutexGuard<'_, ()>> {
    let permit = lock.try_lock().ok();
    if permit.is_none() {
        // Without the lock, those who have waited for a failure do not fail one after another.
        drop(clock::within(SHARED_REQUEST_WAIT, lock.lock()).await);
    }
    permit
}

fn is_throttled<R: RangeRequests>(result: &Result<R::Response, R::Error>) -> bool {
    match result {
        Ok(response) => R::status(response) == StatusCode::TOO_MANY_REQUESTS,
        Err(error) => error.is_throttled(),
    }
}

fn is_refusal(status: StatusCode) -> bool {
    !status.is_success() && status != StatusCode::TOO_MANY_REQUESTS && !is_temporary(status)
}
