//! Whole sessions: whatever a client sends, what it is sent back are replies.
//!
//! They reach the arguments of each command: its options, numbers, patterns, rules, scripts. A client
//! may ask for replies of RESP3, which are not looked at.
#![no_main]

use infinicache_redis::fuzzing::session;
use libfuzzer_sys::fuzz_target;
use redis_protocol::resp2::decode::decode;

fuzz_target!(|request: &[u8]| {
    let mut sent = session(request);
    if request
        .to_ascii_uppercase()
        .windows(5)
        .any(|it| it == b"HELLO")
    {
        return;
    }
    // Errors quote any bytes, and the decoder takes texts only.
    sent.iter_mut().for_each(|byte| *byte &= 0x7f);
    let mut rest = &sent[..];
    while !rest.is_empty() {
        let (_, length) = decode(rest).expect("a reply").expect("a whole one");
        rest = &rest[length..];
    }
});
