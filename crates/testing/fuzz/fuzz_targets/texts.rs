//! Fuzzes the text forms of IDs, codes and sizes, and the paths and headers of the mirrors: every
//! parsed value must round-trip.
//!
//! IDs and codes must reject signs and spaces, even where the standard library accepts them.
#![no_main]

use std::{fmt::Display, str::FromStr, time::Instant};

use infinicache_daemon::{
    units::{ByteSize, format_date, format_duration, parse_date, parse_duration},
    variables::clean,
};
use infinicache_erasure::Code;
use infinicache_wire::{InstanceId, Version, WriteId, write_reference::WriteReference};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let id = |byte: u8| byte.is_ascii_hexdigit() || byte == b'-';
    reads::<WriteId>(text, id);
    reads::<Version>(text, id);
    reads::<InstanceId>(text, |byte| byte.is_ascii_hexdigit());
    reads::<Code>(text, |byte| byte.is_ascii_digit() || byte == b'+');
    // Sizes may be surrounded by spaces.
    reads::<ByteSize>(text, |_| true);
    if let Some(reference) = WriteReference::parse(text.as_bytes()) {
        let written = reference.to_string();
        assert_eq!(WriteReference::parse(written.as_bytes()), Some(reference));
    }
    // Durations are used for deadlines, so adding one must not overflow.
    if let Ok(duration) = parse_duration(text) {
        let _ = Instant::now() + duration;
        assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
    }
    // Each change to a variable restarts the program, so a list must not grow.
    let list = clap::Arg::new("list").value_delimiter(',');
    assert!(clean(&list, text).is_none_or(|it| it.len() <= text.len()));
    infinicache_mirror::check_parsers(text);
    if let Ok(date) = parse_date(text) {
        assert_eq!(parse_date(&format_date(date)), Ok(date));
    }
});

fn reads<T: FromStr + Display + PartialEq>(text: &str, may_have: impl Fn(u8) -> bool) {
    let Ok(value) = text.parse::<T>() else { return };
    assert!(text.bytes().all(may_have), "{text:?} parsed as {value}");
    let written = value.to_string();
    assert!(
        written.parse::<T>().is_ok_and(|again| again == value),
        "{written:?}"
    );
}
