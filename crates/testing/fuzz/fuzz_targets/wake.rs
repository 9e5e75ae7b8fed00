//! Fuzzes wake requests and their authentication.
//!
//! Nothing may panic, and no input may pass without the secret. A well-formed wake must round-trip
//! once it is signed, provided that its protocol is supported, and must fail if any field changes.
//! The input is also parsed as a response to a wake.
#![no_main]

use infinicache_wire::{
    Protocols, Secret,
    wake::{Wake, WakeError},
    wake_answer::{SessionEnd, WakeAnswer, WakeRefusal},
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|body: &[u8]| {
    let secret = Secret::new(b"nobody wrote this into a seed").expect("long enough");
    let _ = (SessionEnd::find(body), WakeRefusal::parse(body));
    let refused = Wake::parse(body, &secret).expect_err("the fuzzer does not know the secret");
    let WakeError::Forged = refused else { return };

    let wake: Wake = serde_json::from_slice(body).expect("the body parsed before");
    let signed = wake.signed(&secret);
    let parse = |wake: &Wake| {
        let body = serde_json::to_vec(wake).expect("the wake serializes");
        Wake::parse(&body, &secret)
    };
    if signed.protocols.common(Protocols::OURS).is_none() {
        let refused = parse(&signed).expect_err("the protocol is unsupported");
        assert!(matches!(refused, WakeError::Version(wake) if *wake == signed));
        return;
    }
    assert_eq!(parse(&signed).expect("signed"), signed);
    assert!(WakeAnswer::parse(body, &signed, &secret).is_err());
    for change in [
        |wake: &mut Wake| wake.node = other(&wake.node),
        |wake: &mut Wake| wake.proxy = other(&wake.proxy),
        |wake: &mut Wake| wake.session = other(&wake.session),
        |wake: &mut Wake| wake.epoch ^= 1,
        |wake: &mut Wake| wake.lifetimes.held ^= true,
        |wake: &mut Wake| wake.proof = wake.proof[2..].to_owned(),
    ] {
        let mut forged = signed.clone();
        change(&mut forged);
        assert!(matches!(parse(&forged), Err(WakeError::Forged)));
    }
});

/// Returns a different string of a valid length.
fn other(text: &str) -> String {
    match text {
        "a" => "b".to_owned(),
        _ => "a".to_owned(),
    }
}
