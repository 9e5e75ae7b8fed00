//! Fuzzes whole sessions: any input must produce only well-formed replies.
//!
//! This reaches each command's argument parsing: options, numbers, patterns, ACL rules and scripts.
//! Replies are not checked if the input may switch to RESP3.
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
    // Errors can quote arbitrary bytes, but the decoder accepts only UTF-8.
    sent.iter_mut().for_each(|byte| *byte &= 0x7f);
    let mut rest = &sent[..];
    while !rest.is_empty() {
        let (_, length) = decode(rest).expect("a reply").expect("a complete reply");
        rest = &rest[length..];
    }
});
