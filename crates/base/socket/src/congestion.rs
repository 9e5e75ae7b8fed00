//! Selects a congestion control algorithm that does not pace.
//!
//! The system default is kept (usually CUBIC, DCTCP in some data centers) unless it is BBR. Many
//! hosts use BBR for wide-area traffic, but this traffic stays within a cluster.

/// Switches an unconnected socket from BBR to an algorithm that does not pace.
///
/// Accepted sockets inherit the listener's setting. This does not work on connected sockets: once
/// BBR has started pacing a connection, the kernel keeps pacing it under any algorithm.
#[cfg(target_os = "linux")]
pub(crate) fn avoid_pacing(socket: &impl std::os::fd::AsFd) {
    use rustix::net::sockopt;

    let paces = |control: String| control.starts_with("bbr");
    if !sockopt::tcp_congestion(socket).is_ok_and(paces) {
        return;
    }
    // CUBIC may be restricted to privileged processes. Reno is always allowed.
    let chosen = ["cubic", "reno"]
        .into_iter()
        .find(|control| sockopt::set_tcp_congestion(socket, control).is_ok());
    tracing::trace!(?chosen, "replaced BBR congestion control");
}

/// Does nothing: other systems do not pace.
#[cfg(not(target_os = "linux"))]
pub(crate) fn avoid_pacing<T>(_socket: &T) {}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{self, Write};

    use rustix::net::sockopt;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn accepted_socket_inherits_congestion_control() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if sockopt::set_tcp_congestion(&listener, "bbr").is_err() {
            // Write directly, because the harness captures `eprintln!` in passing tests.
            let message = b"SKIPPED: this kernel does not offer BBR to this user\n";
            return io::stderr().write_all(message).unwrap();
        }
        avoid_pacing(&listener);
        let address = listener.local_addr().unwrap();
        let dialling = TcpSocket::new_v4().unwrap().connect(address);
        let (dialled, accepted) = tokio::join!(dialling, listener.accept());
        let control = sockopt::tcp_congestion(&accepted.unwrap().0).unwrap();
        assert!(["cubic", "reno"].contains(&&*control), "{control}");
        drop(dialled);
    }

    #[test]
    fn non_pacing_algorithm_is_kept() {
        let socket = TcpSocket::new_v4().unwrap();
        sockopt::set_tcp_congestion(&socket, "reno").expect("Linux always has Reno");
        avoid_pacing(&socket);
        assert_eq!(sockopt::tcp_congestion(&socket).unwrap(), "reno");
    }
}
