//! Fuzzes the handshake messages and their authentication.
//!
//! Nothing may panic, parsed messages must round-trip, and no input may authenticate without the
//! secret. A signed message must verify, and must fail if its session or its `Hello` changes.
#![no_main]

use bytes::Bytes;
use infinicache_wire::{
    Frame, Header, Kind, MAX_PAYLOAD, MemberId, Secret, UnknownFields,
    handshake::{Hello, Welcome},
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    // Re-encoding adds omitted fields, so limit the input to half the maximum payload.
    let payload = Bytes::copy_from_slice(&data[..data.len().min(MAX_PAYLOAD / 2)]);
    let of = |kind| Frame::new(Header::of(kind), payload.clone());
    let secret = Secret::new(b"nobody wrote this into a seed").expect("long enough");

    if let Ok(hello) = Hello::from_frame(&of(Kind::Hello)) {
        assert_eq!(Hello::from_frame(&hello.to_frame()), Ok(hello.clone()));
        assert!(!hello.is_genuine(&secret));
        let signed = hello.signed(&secret);
        assert!(signed.is_genuine(&secret));
        let welcome = welcome(&signed).signed(&secret, &signed);
        assert!(welcome.is_genuine(&secret, &signed));
        let mut other = signed;
        other.session.push('x');
        assert!(!other.is_genuine(&secret));
        assert!(!welcome.is_genuine(&secret, &other));
    }
    if let Ok(welcome) = Welcome::from_frame(&of(Kind::Welcome)) {
        assert_eq!(Welcome::from_frame(&welcome.to_frame()), Ok(welcome));
    }
});

/// Returns an arbitrary reply to `hello`.
fn welcome(hello: &Hello) -> Welcome {
    Welcome {
        protocol: hello.protocols.newest,
        member: MemberId(hello.used as u32),
        epoch: hello.epoch,
        run: hello.run,
        lease_ms: 5000,
        fresh: hello.used == 0,
        later: UnknownFields::new(),
        proof: String::new(),
        encrypt_links: Default::default(),
    }
}
