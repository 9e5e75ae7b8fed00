//! Tells a slow HTTP request to the store from a silent one.

use std::{
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use infinicache_host::clock;
use object_store::client::{HttpError, HttpErrorKind, HttpRequestBody};
use parking_lot::Mutex;
use tokio::time::{self, Sleep};

use crate::error::{DEADLINE, allowed_silence};

/// The number of bytes that are handed to a connection at once.
const SLICE: usize = 64 << 10;

/// The bytes of an upload that may be in buffers on the way, where their progress is invisible.
const BUFFERED: u64 = 1280 << 10;

/// What the requests to one store know about each other.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    last_response: Mutex<Option<Instant>>,
    /// The number of large uploads in progress.
    uploads: AtomicU32,
}

impl Activity {
    /// Awaits the response that `send` gets for `body`, for as long as the upload progresses.
    pub(crate) async fn watch<F: Future>(
        &self,
        body: HttpRequestBody,
        send: impl FnOnce(Upload) -> F,
    ) -> Result<F::Output, HttpError> {
        let length = body.content_length() as u64;
        let allowed = allowed_silence(length.min(BUFFERED));
        let large = (length >= SLICE as u64).then(|| Counted::new(&self.uploads));
        let progressed = Arc::new(Mutex::new(clock::now()));
        let mut response = pin!(send(Upload {
            body,
            rest: Bytes::new(),
            progressed: progressed.clone(),
        }));
        let mut sharers = 1;
        loop {
            if let Some(response) = clock::within(Duration::from_secs(1), &mut response).await {
                *self.last_response.lock() = Some(clock::now());
                return Ok(response);
            }
            // Uploads that share a line empty their buffers that many times more slowly. Allow
            // for this only while the store answers other requests, such as the log's probes.
            let (now, last_response) = (clock::now(), *self.last_response.lock());
            sharers = sharers.max(self.uploads.load(Relaxed));
            let is_shared = large.is_some() && last_response.is_some_and(|it| now < it + DEADLINE);
            let allowed = if is_shared {
                allowed * sharers
            } else {
                allowed
            };
            if now >= *progressed.lock() + allowed {
                return Err(silence(allowed));
            }
        }
    }
}

/// Adds one to a counter while it exists.
struct Counted<'a>(&'a AtomicU32);

impl<'a> Counted<'a> {
    fn new(counter: &'a AtomicU32) -> Self {
        counter.fetch_add(1, Relaxed);
        Self(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

fn silence(duration: Duration) -> HttpError {
    let message = format!("no response within {duration:?}");
    // `object_store` does not retry this kind.
    HttpError::new(
        HttpErrorKind::Unknown,
        io::Error::new(io::ErrorKind::TimedOut, message),
    )
}

/// The body of a request, which records when the connection last took a part of it.
pub(crate) struct Upload {
    body: HttpRequestBody,
    rest: Bytes,
    progressed: Arc<Mutex<Instant>>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        *self.progressed.lock() = clock::now();
        let length = self.rest.len().min(SLICE);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

/// The body of a response, which fails if the store is silent while it is being read.
pub(crate) struct Download {
    body: Incoming,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Download {
    pub(crate) fn new(body: Incoming) -> Self {
        Self {
            body,
            deadline: None,
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.deadline = None;
            let broken = |error| HttpError::new(HttpErrorKind::Interrupted, error);
            return Poll::Ready(frame.map(|it| it.map_err(broken)));
        }
        let deadline = self
            .deadline
            .get_or_insert_with(|| Box::pin(time::sleep(DEADLINE)));
        ready!(deadline.as_mut().poll(context));
        Poll::Ready(Some(Err(silence(DEADLINE))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join_all, pending};
    use http_body_util::BodyExt;

    use super::*;

    /// Uploads `length` bytes through buffers of 1 MiB to a store that reads `rate` bytes a second.
    async fn upload(activity: &Activity, length: usize, rate: u32) -> Result<(), HttpError> {
        let time_for = |bytes: usize| Duration::from_secs(bytes as u64) / rate;
        let sending = activity.watch(vec![0; length].into(), async |mut body: Upload| {
            assert_eq!(body.size_hint().exact(), Some(length as u64));
            let mut taken = 0;
            while let Some(frame) = body.frame().await {
                let bytes = frame.unwrap().into_data().unwrap().len();
                taken += bytes;
                if taken > 1 << 20 {
                    time::sleep(time_for(bytes)).await;
                }
            }
            assert_eq!(taken, length);
            time::sleep(time_for(length.min(1 << 20))).await;
        });
        sending.await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_uploads_succeed_alone_and_on_a_shared_line() {
        let activity = Activity::default();
        upload(&activity, 8 << 20, 100 << 10).await.unwrap();
        let uploads = join_all([(); 10].map(|()| upload(&activity, 2 << 20, 10 << 10)));
        let probes = async {
            loop {
                upload(&activity, 0, 1).await.unwrap();
                time::sleep(Duration::from_secs(5)).await;
            }
        };
        tokio::select! {
            biased;
            results = uploads => assert!(results.iter().all(Result::is_ok)),
            () = probes => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_store_fails_however_many_uploads_wait() {
        for (length, seconds) in [(100, 10), (2 << 20, 30)] {
            let (activity, began) = (Activity::default(), clock::now());
            let hang = |()| activity.watch(vec![0; length].into(), |_| pending::<()>());
            assert!(join_all([(); 4].map(hang)).await.iter().all(Result::is_err));
            assert_eq!((clock::now() - began).as_secs(), seconds);
        }
    }
}
