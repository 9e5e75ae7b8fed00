//! Test helpers for signaling and observing processes, and for reserving ports.

use std::{
    collections::VecDeque,
    fs,
    net::{Ipv4Addr, TcpListener},
    process,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{net::TcpSocket, time};

/// The timeout for anything that is expected to happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A range below the ephemeral ports, so that a restarted proxy finds its own ports still free.
const PORTS: (u32, u32) = (10_240, 32_000);

/// Sends a signal, unless the process has exited. For `STOP`, waits until all threads have stopped.
///
/// The kernel wakes one thread, which then stops the others. On a busy machine they can answer several
/// more requests before that.
pub(crate) fn kill(pid: u64, signal: Signal) {
    let _ = kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), signal);
    if signal != Signal::STOP {
        return;
    }
    let deadline = Instant::now() + DEADLINE;
    while thread_states(pid).any(|state| !"TZX".contains(state)) {
        assert!(Instant::now() < deadline, "process {pid} is still running");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Waits until a process has exited.
pub(crate) async fn until_gone(pid: u64) {
    let deadline = Instant::now() + DEADLINE;
    while is_running(pid) {
        assert!(Instant::now() < deadline, "process {pid} did not exit");
        time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns whether a process is running. A zombie is not.
///
/// All threads are checked: a killed process appears dead once its first thread is, while the
/// others may still hold its sockets.
pub(crate) fn is_running(pid: u64) -> bool {
    thread_states(pid).any(|state| !"ZX".contains(state))
}

/// Returns the state of each thread of a process, as a letter of `ps`.
fn thread_states(pid: u64) -> impl Iterator<Item = char> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().filter_map(|thread| {
        let stat = fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
        // The state follows the name, which is in parentheses and may contain some.
        stat.rsplit_once(") ")?.1.chars().next()
    })
}

/// The number of ports reserved per cache. Its other proxies use ports 10 and 20 higher.
const BLOCK_SIZE: u16 = 32;

/// The number of blocks that one process keeps reserved: more than its concurrent tests use.
const RESERVED_BLOCKS: usize = 256;

/// Binds `port` without listening, or returns `None` if a server listens on it.
///
/// The system then assigns the port to no other socket, and refuses connections to it. A server
/// that sets `SO_REUSEADDR`, as all do, can still listen on it.
fn hold(port: u16) -> Option<TcpSocket> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok()?;
    Some(socket)
}

/// Returns consecutive ports, which stay bound, from a block that no other test is given.
///
/// A listener on the last port of the block reserves it against other test processes, which
/// ask for these ports by number.
pub(crate) fn ports<const N: usize>() -> [u16; N] {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    static RESERVED: Mutex<VecDeque<(TcpListener, Vec<TcpSocket>)>> = Mutex::new(VecDeque::new());
    infinicache_daemon::files::raise_limit();
    let (first, end) = PORTS;
    let blocks = (end - first) / u32::from(BLOCK_SIZE);
    let block = (0..blocks).find_map(|_| {
        let number = process::id() + TRIED.fetch_add(1, Relaxed);
        let port = first as u16 + (number % blocks) as u16 * BLOCK_SIZE;
        let last = port + BLOCK_SIZE - 1;
        let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, last)).ok()?;
        let mut held: Vec<_> = (port..last).map(hold).collect::<Option<_>>()?;
        // `up` itself holds the ports of its other proxies. Only Linux lets a server share a port.
        held.truncate(if cfg!(target_os = "linux") { N } else { 0 });
        Some((port, (lock, held)))
    });
    let (port, reservation) = block.expect("free ports");
    let mut reserved = RESERVED.lock().unwrap();
    reserved.push_front(reservation);
    reserved.truncate(RESERVED_BLOCKS);
    std::array::from_fn(|index| port + index as u16)
}
