//! Fuzzes the `IC.*` commands: every parsed command must round-trip through its encoding.
//!
//! The input is split into arguments at spaces.
#![no_main]

use bytes::Bytes;
use infinicache_wire::{control::ControlCommand, front::FrontCommand};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|line: &[u8]| {
    let words = line.split(|&byte| byte == b' ');
    let words: Vec<Bytes> = words.map(Bytes::copy_from_slice).collect();
    if let Some(command) = FrontCommand::parse(&words) {
        assert_eq!(FrontCommand::parse(&command.encode()), Some(command));
    }
    let Ok(command) = ControlCommand::parse(&words) else {
        return;
    };
    assert_eq!(ControlCommand::parse(&command.encode()), Ok(command));
});
