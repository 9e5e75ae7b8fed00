//! Processes of the system, as a test sees them.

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
use tokio::time;

/// How long anything may take that is expected to happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// Ports that the system never picks for a socket that asks for any port: a proxy
/// that is restarted finds its own still free.
const PORTS: (u32, u32) = (10_240, 32_000);

/// Sends a signal, unless the process is gone. For `STOP`, waits until every thread has stopped.
///
/// The kernel wakes one thread, which then stops the others. On a busy machine they can answer several
/// more requests before that.
pub(crate) fn kill(pid: u64, signal: Signal) {
    let _ = kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), signal);
    if signal != Signal::STOP {
        return;
    }
    let give_up = Instant::now() + DEADLINE;
    while thread_states(pid).any(|state| !"TZX".contains(state)) {
        assert!(Instant::now() < give_up, "process {pid} is still running");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Waits until a process runs no more.
pub(crate) async fn until_gone(pid: u64) {
    let give_up = Instant::now() + DEADLINE;
    while is_running(pid) {
        assert!(Instant::now() < give_up, "process {pid} is still there");
        time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether a process runs; one that is dead and not reaped does not.
///
/// A killed process shows as dead when its first thread is; the others may
/// still hold its sockets then.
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

/// How many ports a cache may have: those of its other proxies are 10 and 20 above. They are free while
/// these proxies sleep, or are started anew.
const OF_ONE: u16 = 32;

/// How many blocks one process keeps reserved: more than its concurrent tests use.
const RESERVED_BLOCKS: usize = 256;

/// Returns consecutive free ports from a block that no other test is given.
///
/// A listener on the last port of the block reserves it against other test processes, also while a
/// restarting proxy leaves its own ports free.
pub(crate) fn ports<const N: usize>() -> [u16; N] {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    static RESERVED: Mutex<VecDeque<TcpListener>> = Mutex::new(VecDeque::new());
    let (first, end) = PORTS;
    let blocks = (end - first) / u32::from(OF_ONE);
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let block = (0..blocks).find_map(|_| {
        let number = process::id() + TRIED.fetch_add(1, Relaxed);
        let port = first as u16 + (number % blocks) as u16 * OF_ONE;
        let last = port + OF_ONE - 1;
        let reservation = bind(last)?;
        let is_free = (port..last).all(|port| bind(port).is_some());
        is_free.then_some((port, reservation))
    });
    let (port, reservation) = block.expect("free ports");
    let mut reserved = RESERVED.lock().unwrap();
    reserved.push_front(reservation);
    reserved.truncate(RESERVED_BLOCKS);
    std::array::from_fn(|index| port + index as u16)
}
