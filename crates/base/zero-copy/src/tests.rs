//! These tests also pass in a container that forbids `vmsplice`. Elsewhere, a fallback to copying
//! fails them.

use std::{
    io::{ErrorKind, IoSlice, Read},
    net::{TcpListener, TcpStream},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;

use crate::{
    registry::register,
    spare,
    splice::{break_pipe, is_refused, kernel_splices, write},
};

/// Returns a sender that does not block, and its receiver.
fn connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    sender.set_nonblocking(true).unwrap();
    sender.set_nodelay(true).unwrap();
    (sender, listener.accept().unwrap().0)
}

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8).collect()
}

/// Sends `parts`, and reads only when the socket is full. Returns how many bytes were not copied.
fn transfer(parts: &[&[u8]]) -> usize {
    let (sender, mut receiver) = connection();
    let shared = AtomicU64::new(0);
    let mut slices = Vec::from_iter(parts.iter().map(|it| IoSlice::new(it)));
    let mut rest = &mut slices[..];
    let mut received = Vec::new();
    while !rest.is_empty() {
        match write(&sender, rest, &shared) {
            Ok(written) => IoSlice::advance_slices(&mut rest, written),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                let mut buffer = [0; 50_000];
                let length = receiver.read(&mut buffer).unwrap();
                received.extend(&buffer[..length]);
            }
        }
    }
    drop(sender);
    receiver.read_to_end(&mut received).unwrap();
    assert!(received == parts.concat());
    shared.into_inner() as usize
}

#[test]
fn bytes_arrive_in_order_through_a_full_socket() {
    let large = register(pattern(9_000_001), 0);
    let other = pattern(200_000);
    let parts: [&[u8]; 6] = [b"head", &large, &other, &large[77..500_000], b"", b"tail"];
    assert!((9_000_000..9_500_000).contains(&transfer(&parts)) || !kernel_splices());
}

#[test]
fn first_send_is_copied_and_so_is_a_buffer_with_other_references() {
    let unit = register(pattern(150_000), 1);
    assert!(crate::registry::share(&unit).is_none());
    assert!(transfer(&[&unit]) > 0 || !kernel_splices());
    let other = pattern(150_000);
    assert_eq!(transfer(&[&register(other.clone(), 0)]), 0);
    drop(other);
}

#[test]
fn reuse_of_freed_memory_does_not_change_bytes_in_flight() {
    // Small enough that the allocator keeps the memory.
    const LENGTH: usize = 100_000;
    spare::enable();
    let (sender, mut receiver) = connection();
    let shared = AtomicU64::new(0);
    let unit = register(pattern(LENGTH), 0);
    let written = write(&sender, &[IoSlice::new(&unit)], &shared).unwrap();
    assert!(shared.load(Relaxed) > 0 || !kernel_splices());
    drop((unit, sender));
    let reused = Vec::from_iter((0..16).map(|_| {
        let mut buffer = spare::allocate(LENGTH);
        buffer.resize(LENGTH, 0xff);
        buffer
    }));
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).unwrap();
    assert!(received == pattern(written));
    std::hint::black_box(reused);
}

#[test]
fn broken_connection_leaves_nothing_for_the_next_one() {
    let unit = register(pattern(600_000), 0);
    let (sender, _receiver) = connection();
    sender.shutdown(std::net::Shutdown::Write).unwrap();
    let inner = [IoSlice::new(&unit[100_000..])];
    let error = write(&sender, &inner, &AtomicU64::new(0)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    assert!(transfer(&[&unit]) > 0 || !kernel_splices());
}

#[test]
fn bytes_are_copied_if_the_kernel_refuses() {
    break_pipe();
    assert_eq!(transfer(&[b"head", &register(pattern(600_000), 0)]), 0);
    assert!(is_refused());
}
