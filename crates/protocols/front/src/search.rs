//! How a front finds the proxy that leads: any of the pool tells.

use std::{
    fmt,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::select_ok;
use infinicache_engine::Error;
use infinicache_host::{clock, watch};
use infinicache_remote::{Address, Proxy, redirection};
use tokio::{sync::Mutex, time};

/// How long the pool may take to say which run leads, and for how long all sessions go by that.
const PROBE: Duration = Duration::from_secs(1);

/// The way to a proxy.
type Reach = Box<dyn Fn(Address) -> Proxy + Send + Sync>;

/// What a front knows that is given one address.
pub(crate) struct Search {
    /// Where there is a proxy of the pool, which may lead or not.
    first: Address,
    reach: Reach,
    /// The one that was seen to lead last.
    leads: watch::Sender<Option<Proxy>>,
    /// The run that answered the last probe, if one did, and when the probe ended.
    probed: Mutex<Option<(Option<Bytes>, Instant)>>,
}

impl Search {
    /// Begins with `first`; what it finds is seen by the other end.
    pub(crate) fn begin(
        first: Address,
        reach: impl Fn(Address) -> Proxy + Send + Sync + 'static,
    ) -> (Self, watch::Receiver<Option<Proxy>>) {
        let (leads, led) = watch::channel(Some(reach(first.clone())));
        let reach = Box::new(reach);
        (
            Self {
                first,
                reach,
                leads,
                probed: Mutex::default(),
            },
            led,
        )
    }

    /// Any proxy of the pool.
    pub(crate) fn any(&self) -> Proxy {
        (self.reach)(self.first.clone())
    }

    /// The one that another has named.
    pub(crate) fn named(&self, address: SocketAddr) -> Proxy {
        (self.reach)(self.first.beside(address))
    }

    /// The run that leads, as a probe shows that has ended after `since`; none if no run answers. A
    /// session asks whose `run` at the proxy `silent` has left a command unanswered.
    pub(crate) async fn probe(
        &self,
        silent: &Proxy,
        run: &Bytes,
        peer: &str,
        since: Instant,
    ) -> Option<Bytes> {
        let mut probed = self.probed.lock().await;
        if let Some((leading, at)) = &*probed
            && *at > since
            && clock::now() < *at + PROBE
        {
            return leading.clone();
        }
        let asking = [silent.clone(), self.any()].map(|it| Box::pin(self.ask(it, peer)));
        let answer = time::timeout(PROBE, select_ok(asking)).await;
        let leading = answer
            .ok()
            .and_then(Result::ok)
            .map(|((proxy, leading), _)| {
                // One run may have two addresses, and a change of address moves all sessions.
                let known = self.leads.borrow();
                if leading != run && known.as_ref().map(Proxy::address) == Some(silent.address()) {
                    self.found(&proxy);
                }
                leading
            });
        *probed = Some((leading.clone(), clock::now()));
        leading
    }

    /// The proxy that leads, by the word of this one, and its run.
    async fn ask(&self, mut proxy: Proxy, peer: &str) -> Result<(Proxy, Bytes), Error> {
        let mut spoken = proxy.speak_for(peer).await;
        if let Some(leader) = spoken.as_ref().err().and_then(redirection) {
            proxy = self.named(leader);
            spoken = proxy.speak_for(peer).await;
        }
        Ok((proxy, spoken?.run))
    }

    /// This one leads: sessions elsewhere are to move there.
    pub(crate) fn found(&self, proxy: &Proxy) {
        self.leads.send_if_modified(|leads| {
            let is_new = leads.as_ref().map(Proxy::address) != Some(proxy.address());
            if is_new {
                *leads = Some(proxy.clone());
            }
            is_new
        });
    }
}

impl fmt::Debug for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Search")
            .field("first", &self.first)
            .finish_non_exhaustive()
    }
}
