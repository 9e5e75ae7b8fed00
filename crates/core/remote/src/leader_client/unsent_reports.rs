//! The fetches and reads that the leader has not been told about.

use std::{collections::BTreeMap, mem};

use bytes::Bytes;
use infinicache_wire::{pages::FetchRequest, read_sources::Delivered};

/// The counts that have not been sent, by the number of a database and a key.
pub(crate) type UnsentReports = BTreeMap<(Option<u8>, Bytes), Counts>;

/// The counts for one object.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The bytes that its origin has sent.
    pub(crate) fetched: u64,
    /// The requests to its origin that have failed.
    pub(crate) failures: usize,
    pub(crate) delivered: Option<Delivered>,
}

impl Counts {
    /// Returns the reports of these counts. One can only tell of one failure, so the first has all else.
    pub(crate) fn into_reports(
        mut self,
        database: Option<u8>,
    ) -> impl Iterator<Item = FetchRequest> {
        (0..self.failures.max(1)).map(move |_| FetchRequest::Report {
            bytes: mem::take(&mut self.fetched),
            failed: self.failures > 0,
            database,
            read: None,
            delivered: self.delivered.take(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_is_reported_and_bytes_only_once() {
        for failures in 0..4 {
            let counts = Counts {
                fetched: 7,
                failures,
                delivered: None,
            };
            let mut sums = (0, 0);
            for report in counts.into_reports(None) {
                let FetchRequest::Report { bytes, failed, .. } = report else {
                    panic!("{report:?} is no report");
                };
                sums = (sums.0 + bytes, sums.1 + usize::from(failed));
            }
            assert_eq!(sums, (7, failures));
        }
    }
}
