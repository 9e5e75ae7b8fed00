//! Fuzzes the JSON documents of the `IC.*` commands and node reports: each must round-trip.
//! So must attributes and pages of keys.
#![no_main]

use std::fmt::Debug;

use infinicache_wire::{
    Attributes,
    control::{CommitReply, Located, NodeStatus, Opened, Placed, PoolStatus},
    copied_from::CopiedRange,
    key_lease::{Renewal, Renewed},
    listing::ListPage,
    message::NodeReport,
    s3_direct::{self, WriteReply, WriteRequest},
    transfers::{self, Assignment, WorkerRequest},
};
use libfuzzer_sys::fuzz_target;
use serde::{Serialize, de::DeserializeOwned};

fuzz_target!(|json: &[u8]| {
    read::<Opened>(json);
    read::<Placed>(json);
    read::<CommitReply>(json);
    read::<Located>(json);
    read::<Renewal>(json);
    read::<Renewed>(json);
    read::<WorkerRequest>(json);
    read::<Assignment>(json);
    if let Some(ranges) = transfers::parse_ranges(json) {
        let text = transfers::encode_ranges(&ranges);
        assert_eq!(transfers::parse_ranges(text.as_bytes()), Some(ranges));
    }
    read::<PoolStatus>(json);
    read::<NodeStatus>(json);
    read::<NodeReport>(json);
    read::<Attributes>(json);
    read::<Vec<CopiedRange>>(json);
    read::<WriteReply>(json);
    let _ = s3_direct::decode::<WriteRequest>(&mut json.into(), 256);
    if let Ok(attributes) = Attributes::decode(json) {
        assert_eq!(Attributes::new(attributes.iter()), Ok(attributes));
    }
    if let Some(page) = ListPage::decode(json.to_vec().into()) {
        assert_eq!(ListPage::decode(page.encode()), Some(page));
    }
});

fn read<T: DeserializeOwned + Serialize + PartialEq + Debug>(json: &[u8]) {
    let Ok(document) = serde_json::from_slice::<T>(json) else {
        return;
    };
    let written = serde_json::to_vec(&document).expect("the document serializes");
    let again: T = serde_json::from_slice(&written).expect("our own output parses");
    assert_eq!(again, document);
}
