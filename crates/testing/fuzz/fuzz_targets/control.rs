//! Fuzzes the JSON documents of the `IC.*` commands and node reports: each must round-trip.
#![no_main]

use std::fmt::Debug;

use infinicache_wire::{
    control::{CommitReply, Located, NodeStatus, Opened, Placed, PoolStatus},
    message::NodeReport,
};
use libfuzzer_sys::fuzz_target;
use serde::{Serialize, de::DeserializeOwned};

fuzz_target!(|json: &[u8]| {
    read::<Opened>(json);
    read::<Placed>(json);
    read::<CommitReply>(json);
    read::<Located>(json);
    read::<PoolStatus>(json);
    read::<NodeStatus>(json);
    read::<NodeReport>(json);
});

fn read<T: DeserializeOwned + Serialize + PartialEq + Debug>(json: &[u8]) {
    let Ok(document) = serde_json::from_slice::<T>(json) else {
        return;
    };
    let written = serde_json::to_vec(&document).expect("the document serializes");
    let again: T = serde_json::from_slice(&written).expect("our own output parses");
    assert_eq!(again, document);
}
