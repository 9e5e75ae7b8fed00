//! Records every packet in a network namespace that holds only one test and its processes.

use std::{env, fs, num::NonZero, os::fd::OwnedFd, process::Command, thread};

use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, recv, socket_with, sockopt,
};

/// The variable that is set for the run inside the namespace.
const INSIDE: &str = "E2E_IN_OWN_NETWORK";

/// The kernel's memory for recorded packets. It is used only as they arrive.
const BUFFER_BYTES: usize = 256 << 20;

/// The Ethernet type of IPv4.
const IPV4: u16 = 0x0800;

/// A running recording.
pub(super) struct Capture(OwnedFd);

impl Capture {
    /// Runs the calling test again in a new namespace, which requires root. Returns the recording in
    /// that run, and `None` in this one once the other has passed.
    pub(super) fn in_own_network() -> Option<Self> {
        if env::var_os(INSIDE).is_some() {
            assert_eq!(delivered_packets(), 0, "the namespace is not new");
            let protocol = NonZero::new(IPV4.to_be().into()).map(Protocol::from_raw);
            let socket = socket_with(
                AddressFamily::PACKET,
                SocketType::DGRAM,
                SocketFlags::CLOEXEC,
                protocol,
            )
            .unwrap();
            sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).unwrap();
            return Some(Self(socket));
        }
        let output = Command::new("unshare")
            .args([
                "--net",
                "sh",
                "-c",
                r#"ip link set lo up && exec "$0" "$@""#,
            ])
            .arg(env::current_exe().unwrap())
            .args(["--exact", thread::current().name().unwrap()])
            .env(INSIDE, "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.success() && text.contains(" 1 passed"),
            "{text}"
        );
        None
    }

    /// Returns the packets so far, as lossy UTF-8.
    pub(super) fn finish(self) -> String {
        let delivered = delivered_packets();
        let mut text = String::new();
        let mut packet = vec![0; 256 << 10];
        let mut recorded = 0;
        while let Ok((length, _)) = recv(&self.0, &mut packet[..], RecvFlags::DONTWAIT) {
            text.push_str(&String::from_utf8_lossy(&packet[..length]));
            recorded += 1;
        }
        assert!(recorded >= delivered, "{recorded} of {delivered} packets");
        text
    }
}

/// Returns the number of packets that have passed the loopback interface.
fn delivered_packets() -> u64 {
    let devices = fs::read_to_string("/proc/self/net/dev").unwrap();
    let (_, counters) = devices.split_once("lo:").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}
