//! Tests of what is copied. Those that need `vmsplice` are in `tests/splice.rs`.

use std::{
    io::{IoSlice, Read},
    net::{TcpListener, TcpStream},
    sync::atomic::AtomicU64,
};

use bytes::Bytes;

use crate::{
    pipes::{Pipe, Pipes},
    registry::{register, share},
    splice::write,
};

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8).collect()
}

#[test]
fn first_send_is_copied_and_so_is_a_buffer_with_other_references() {
    let unit = register(pattern(150_000), 1);
    assert!(share(&unit).is_none());
    assert!(share(&unit).is_some());
    let other = pattern(150_000);
    assert!(share(&register(other.clone(), 0)).is_none());
    drop(other);
}

#[test]
fn bytes_are_copied_if_the_kernel_refuses() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut receiver, _) = listener.accept().unwrap();
    let receiving = std::thread::spawn(move || {
        let mut received = Vec::new();
        receiver.read_to_end(&mut received).unwrap();
        received
    });

    // `vmsplice` fails on this pipe, as it does under some seccomp profiles.
    let mut broken = Pipe::new().unwrap();
    broken.writer = broken.null.try_clone().unwrap().into();
    let pipes = Pipes::new();
    pipes.put_back(broken);
    let unit = register(pattern(600_000), 0);
    let shared = AtomicU64::new(0);
    let mut rest = &mut [IoSlice::new(b"head"), IoSlice::new(&unit)][..];
    while !rest.is_empty() {
        let written = write(&sender, rest, &pipes, &shared).unwrap();
        IoSlice::advance_slices(&mut rest, written);
    }
    drop(sender);
    assert!(receiving.join().unwrap() == [b"head", &unit[..]].concat());
    assert_eq!(shared.into_inner(), 0);
    assert!(pipes.is_forbidden());
}
