//! TCP keepalive, to detect peers that disappear without closing, as after a power or network loss.
//!
//! Without it, an idle connection would stay open forever, and one with unacknowledged data until
//! the kernel stops retransmitting, about 15 minutes later.

use std::{os::fd::AsFd, time::Duration};

use rustix::{io, net::sockopt};
use tracing::debug;

/// Number of unanswered probes after which the connection is dropped.
const PROBES: u32 = 3;

/// The minimum and maximum idle time that the kernel accepts, in seconds.
const SECONDS: (u64, u64) = (1, 32_767);

/// The idle time after which the kernel starts sending keepalive probes.
///
/// It sends three probes, a third of the idle time apart, so a dead peer is dropped after twice the
/// idle time. No probes are sent while data is unacknowledged, so the user timeout is set to the
/// same total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive(Option<Duration>);

impl Keepalive {
    /// 15 seconds, for links between the cache's own processes, which must detect failures early.
    pub const INTERNAL: Self = Self(Some(Duration::from_secs(15)));

    /// Starts probing after `idle_time`. Zero disables keepalive.
    pub const fn after(idle_time: Duration) -> Self {
        if idle_time.is_zero() {
            Self(None)
        } else {
            Self(Some(idle_time))
        }
    }

    /// Configures keepalive on `socket`. Accepted sockets inherit it from their listener.
    pub(crate) fn apply(self, socket: &impl AsFd) {
        let Self(Some(idle_time)) = self else { return };
        if let Err(error) = keep_alive(socket, idle_time) {
            debug!(%error, "failed to enable TCP keepalive");
        }
    }
}

fn keep_alive(socket: &impl AsFd, idle_time: Duration) -> io::Result<()> {
    let (least, most) = SECONDS;
    let bounded = |seconds: u64| Duration::from_secs(seconds.clamp(least, most));
    let idle = bounded(idle_time.as_secs());
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, idle)?;
    sockopt::set_tcp_keepintvl(socket, bounded(idle.as_secs() / u64::from(PROBES)))?;
    sockopt::set_tcp_keepcnt(socket, PROBES)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, 2_000 * idle.as_secs() as u32)?;
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use tokio::net::TcpSocket;

    use super::*;
    use crate::{connect, listen};

    fn local() -> SocketAddr {
        (Ipv4Addr::LOCALHOST, 0).into()
    }

    /// Returns the idle time and interval in seconds, the probe count, and the user timeout in ms.
    fn kept_alive(socket: &impl AsFd) -> Option<(u64, u64, u32, u32)> {
        sockopt::socket_keepalive(socket).unwrap().then(|| {
            (
                sockopt::tcp_keepidle(socket).unwrap().as_secs(),
                sockopt::tcp_keepintvl(socket).unwrap().as_secs(),
                sockopt::tcp_keepcnt(socket).unwrap(),
                sockopt::tcp_user_timeout(socket).unwrap(),
            )
        })
    }

    #[tokio::test]
    async fn keepalive_is_set_on_both_sides() {
        let keepalive = Keepalive::after(Duration::from_secs(300));
        let listener = listen(local(), keepalive).await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let dialling = connect(&name, Keepalive::INTERNAL, |_| Ok(()));
        let (dialled, accepted) = tokio::join!(dialling, listener.accept());
        let (accepted, _) = accepted.unwrap();
        assert_eq!(kept_alive(&accepted), Some((300, 100, 3, 600_000)));
        assert_eq!(kept_alive(&dialled.unwrap()), Some((15, 5, 3, 30_000)));
    }

    #[tokio::test]
    async fn zero_disables_keepalive() {
        let keepalive = Keepalive::after(Duration::ZERO);
        let listener = listen(local(), keepalive).await.unwrap();
        assert_eq!(kept_alive(&listener), None);
    }

    #[test]
    fn idle_time_is_clamped_to_kernel_limits() {
        for (idle_time, expected) in [
            (Duration::from_millis(1), (1, 1, 3, 2_000)),
            (
                Duration::from_secs(1_000_000),
                (32_767, 10_922, 3, 65_534_000),
            ),
        ] {
            let socket = TcpSocket::new_v4().unwrap();
            Keepalive::after(idle_time).apply(&socket);
            assert_eq!(kept_alive(&socket), Some(expected), "{idle_time:?}");
        }
    }
}
