//! Tests that bytes are sent by reference, and arrive intact.
//!
//! The tests are ignored where `vmsplice` is forbidden, as in many containers. The standard harness
//! can decide that only at compile time. Elsewhere, a fallback to copying fails them.

use std::{
    future::poll_fn,
    io::{self, ErrorKind, IoSlice},
    process::ExitCode,
    sync::{Barrier, Mutex},
    thread,
};

use bytes::Bytes;
use infinicache_zero_copy::{close_idle_pipes, poll_write, register, sent_bytes, spare};
use libtest_mimic::{Arguments, Trial};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

fn main() -> ExitCode {
    let trials = vec![
        trial(
            "bytes_arrive_in_order_through_a_full_socket",
            bytes_arrive_in_order_through_a_full_socket,
        ),
        trial(
            "reuse_of_freed_memory_does_not_change_bytes_in_flight",
            reuse_of_freed_memory_does_not_change_bytes_in_flight,
        ),
        trial(
            "broken_connection_leaves_nothing_for_the_next_one",
            broken_connection_leaves_nothing_for_the_next_one,
        ),
        trial(
            "threads_share_a_pipe_that_closes_when_idle",
            threads_share_a_pipe_that_closes_when_idle,
        ),
        #[cfg(target_os = "linux")]
        trial(
            "splicing_resumes_once_the_user_has_room_for_a_pipe",
            splicing_resumes_once_the_user_has_room_for_a_pipe,
        )
        .with_ignored_flag(!kernel_splices() || as_other_user(|| ()).is_none()),
    ];
    let arguments = Arguments {
        // `sent_bytes` counts for the whole process.
        test_threads: Some(1),
        ..Arguments::from_args()
    };
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn trial(name: &str, test: fn()) -> Trial {
    let trial = Trial::test(name, move || {
        test();
        Ok(())
    });
    trial.with_ignored_flag(!kernel_splices())
}

/// Returns whether the kernel allows the system calls. It does not use the crate, so that a bug there
/// cannot pass for a refusal.
#[cfg(target_os = "linux")]
fn kernel_splices() -> bool {
    use rustix::{
        io::Errno,
        pipe::{IoSliceRaw, SpliceFlags, fcntl_setpipe_size, pipe, splice, vmsplice},
    };

    let (reader, writer) = pipe().unwrap();
    let null = std::fs::File::create("/dev/null").unwrap();
    let slices = [IoSliceRaw::from_slice(b"x")];
    let flags = SpliceFlags::NONBLOCK;
    let result = fcntl_setpipe_size(&writer, 256 << 10)
        // SAFETY: This is the pipe's writing end, and the byte is a constant.
        .and_then(|_| unsafe { vmsplice(&writer, &slices, flags) })
        .and_then(|_| splice(&reader, None, &null, None, 1, flags));
    !matches!(result, Err(Errno::PERM | Errno::ACCESS | Errno::NOSYS))
}

#[cfg(not(target_os = "linux"))]
fn kernel_splices() -> bool {
    false
}

/// Returns a sender and its receiver.
async fn connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let sender = TcpStream::connect(address).await.unwrap();
    sender.set_nodelay(true).unwrap();
    (sender, listener.accept().await.unwrap().0)
}

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8).collect()
}

async fn write(socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    poll_fn(|context| poll_write(socket, context, slices)).await
}

/// Sends `parts`, and reads only when the socket is full. Returns how many bytes were not copied.
async fn transfer(parts: &[&[u8]]) -> u64 {
    let (sender, mut receiver) = connection().await;
    let sent_before = sent_bytes();
    let mut slices = Vec::from_iter(parts.iter().map(|it| IoSlice::new(it)));
    let mut rest = &mut slices[..];
    let mut received = Vec::new();
    let mut buffer = [0; 50_000];
    while !rest.is_empty() {
        tokio::select! {
            biased;
            written = write(&sender, rest) => IoSlice::advance_slices(&mut rest, written.unwrap()),
            length = receiver.read(&mut buffer) => received.extend(&buffer[..length.unwrap()]),
        }
    }
    drop(sender);
    receiver.read_to_end(&mut received).await.unwrap();
    assert!(received == parts.concat());
    sent_bytes() - sent_before
}

#[tokio::main(flavor = "current_thread")]
async fn bytes_arrive_in_order_through_a_full_socket() {
    let large = register(pattern(9_000_001), 0);
    let other = pattern(200_000);
    let parts: [&[u8]; 6] = [b"head", &large, &other, &large[77..500_000], b"", b"tail"];
    assert!((9_000_000..9_500_000).contains(&transfer(&parts).await));
}

#[tokio::main(flavor = "current_thread")]
async fn reuse_of_freed_memory_does_not_change_bytes_in_flight() {
    // Small enough that the allocator keeps the memory.
    const LENGTH: usize = 100_000;
    spare::enable();
    let (sender, mut receiver) = connection().await;
    let sent_before = sent_bytes();
    let unit = register(pattern(LENGTH), 0);
    let written = write(&sender, &[IoSlice::new(&unit)]).await.unwrap();
    assert!(sent_bytes() > sent_before);
    drop((unit, sender));
    let reused = Vec::from_iter((0..16).map(|_| {
        let mut buffer = spare::allocate(LENGTH);
        buffer.resize(LENGTH, 0xff);
        buffer
    }));
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).await.unwrap();
    assert!(received == pattern(written));
    std::hint::black_box(reused);
}

#[tokio::main(flavor = "current_thread")]
async fn broken_connection_leaves_nothing_for_the_next_one() {
    let unit = register(pattern(600_000), 0);
    let (mut sender, _receiver) = connection().await;
    sender.shutdown().await.unwrap();
    let inner = [IoSlice::new(&unit[100_000..])];
    let error = write(&sender, &inner).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    assert!(transfer(&[&unit]).await > 0);
}

/// Sends a registered unit, and returns how many bytes were not copied.
#[tokio::main(flavor = "current_thread")]
async fn transfer_unit(unit: &[u8]) -> u64 {
    transfer(&[unit]).await
}

fn pipe_descriptors() -> usize {
    let targets = std::fs::read_dir("/proc/self/fd").unwrap();
    let targets = targets.filter_map(|entry| entry.unwrap().path().read_link().ok());
    targets
        .filter(|target| target.to_string_lossy().starts_with("pipe:"))
        .count()
}

fn close_all_pipes() {
    close_idle_pipes();
    close_idle_pipes();
}

fn threads_share_a_pipe_that_closes_when_idle() {
    const THREADS: usize = 32;
    close_all_pipes();
    let before = pipe_descriptors();
    let unit = Mutex::new(register(pattern(100_000), 0));
    let barrier = Barrier::new(THREADS + 1);
    let (shared, while_alive) = thread::scope(|scope| {
        let send = || {
            let shared = transfer_unit(&unit.lock().unwrap());
            barrier.wait();
            barrier.wait();
            shared
        };
        let threads = Vec::from_iter((0..THREADS).map(|_| scope.spawn(send)));
        barrier.wait();
        let while_alive = pipe_descriptors();
        barrier.wait();
        let shared = threads.into_iter().map(|thread| thread.join().unwrap());
        (shared.min().unwrap(), while_alive)
    });
    assert!(shared > 0);
    assert_eq!(while_alive, before + 2);
    close_all_pipes();
    assert_eq!(pipe_descriptors(), before);
}

/// Runs `work` on a thread of a user that has no other pipes. Returns `None` without the right to, or a quota.
#[cfg(target_os = "linux")]
fn as_other_user<T: Send>(work: impl FnOnce() -> T + Send) -> Option<T> {
    let quota = std::fs::read_to_string("/proc/sys/fs/pipe-user-pages-soft").ok()?;
    if !(1..=131_072).contains(&quota.trim().parse::<u64>().ok()?) {
        return None;
    }
    let user = libc::c_long::from(2_000_000_000 + std::process::id());
    let run = || {
        // SAFETY: The call takes only integers. Unlike the C library's function, it changes only this thread.
        let result = unsafe { libc::syscall(libc::SYS_setresuid, user, user, user) };
        (result == 0).then(work)
    };
    thread::scope(|scope| scope.spawn(run).join().unwrap())
}

#[cfg(target_os = "linux")]
fn splicing_resumes_once_the_user_has_room_for_a_pipe() {
    use rustix::pipe::{fcntl_setpipe_size, pipe};

    close_all_pipes();
    let unit = register(pattern(100_000), 0);
    let test = || {
        let large_pipe = |bytes| {
            let (reader, _) = pipe().unwrap();
            fcntl_setpipe_size(&reader, bytes).ok().map(|_| reader)
        };
        let mut quota = Vec::from_iter(std::iter::from_fn(|| large_pipe(1 << 20)));
        quota.extend(std::iter::from_fn(|| large_pipe(256 << 10)));
        assert_eq!(transfer_unit(&unit), 0);
        drop(quota);
        assert!((0..2000).any(|_| transfer_unit(&unit) > 0));
    };
    as_other_user(test).unwrap();
}
