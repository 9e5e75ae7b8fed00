//! A simulated witness, which is sometimes slow or unreachable.

use std::{collections::BTreeSet, io, mem, net::IpAddr, time::Duration};

use futures_util::future::BoxFuture;
use infinicache_host::simulation::{Process, range};
use infinicache_platform::witness::{BacklogMark, Electorate, Record, Revision, Witness};
use infinicache_wire::ViewId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use crate::{
    draw::chance,
    history::{Millis, now},
};

/// Time for which a leader without members can rely on its record in the witness.
const LEASE: Duration = Duration::from_secs(2);

/// Time after which a lost request fails.
const LOST: Duration = Duration::from_secs(2);

/// A fault of the witness that affects all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WitnessFault {
    /// Most requests take longer than a leader with a majority waits.
    Slow,
    /// All requests and responses are lost.
    Down,
}

/// A witness record that outlives all processes.
#[derive(Debug)]
pub(crate) struct SimulatedWitness {
    record: Mutex<(Record, u64)>,
    /// Addresses that cannot reach the witness.
    cut_off: Mutex<BTreeSet<IpAddr>>,
    /// The longest transit in milliseconds, if nothing is lost.
    reliable: Mutex<Option<u64>>,
    /// The last fault, and the time at which it ends.
    fault: Mutex<Option<(WitnessFault, Millis)>>,
    /// Descriptions of the writes that have lowered the record's epoch or its `min_view`.
    violations: Mutex<Vec<String>>,
}

impl SimulatedWitness {
    /// Creates a witness whose record has no leader and no members.
    pub(crate) fn new() -> Self {
        let record = Record {
            epoch: 0,
            run: infinicache_wire::RunId(0),
            electorate: Electorate::Nobody,
            lease_ms: 0,
            told_ms: 0,
            backlog: BacklogMark::Empty,
            min_view: ViewId::default(),
        };
        Self {
            record: Mutex::new((record, 0)),
            cut_off: Mutex::default(),
            reliable: Mutex::default(),
            fault: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    /// Makes the witness unreachable for `process`.
    pub(crate) fn cut_off(&self, process: &Process) {
        tracing::info!(?process, "witness is unreachable");
        self.unreached().insert(process.address());
    }

    /// Injects `fault` for the next `millis` milliseconds.
    pub(crate) fn fail(&self, fault: WitnessFault, millis: Millis) {
        tracing::info!(?fault, millis, "the witness fails");
        *self.fault.lock() = Some((fault, now() + millis));
    }

    /// Ends any fault, and makes the witness reachable for all processes.
    pub(crate) fn mend(&self) {
        self.unreached().clear();
        *self.fault.lock() = None;
    }

    /// Removes and returns the violations that writes have caused.
    pub(crate) fn take_violations(&self) -> Vec<String> {
        mem::take(&mut *self.violations.lock())
    }

    /// Makes every request and response arrive within `longest` milliseconds.
    pub(crate) fn make_reliable(&self, longest: u64) {
        *self.reliable.lock() = Some(longest);
    }

    /// Returns the oldest view that a new leader may accept.
    pub(crate) fn min_view(&self) -> ViewId {
        self.record().0.min_view
    }

    fn unreached(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.cut_off.lock()
    }

    /// Simulates the transit of a request or response, which may be delayed or lost.
    async fn travel(&self) -> io::Result<()> {
        let from = Process::current().map(|it| it.address());
        let is_cut_off = from.is_some_and(|from| self.unreached().contains(&from));
        let reliable = *self.reliable.lock();
        let fault = *self.fault.lock();
        let fault = fault.and_then(|(fault, until)| (now() < until).then_some(fault));
        if is_cut_off || fault == Some(WitnessFault::Down) || reliable.is_none() && chance(4) {
            sleep(LOST).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let is_slow = || fault == Some(WitnessFault::Slow) || chance(5);
        let longest = reliable.unwrap_or_else(|| if is_slow() { 1_500 } else { 20 });
        sleep(Duration::from_millis(range(1, longest))).await;
        Ok(())
    }

    fn record(&self) -> MutexGuard<'_, (Record, u64)> {
        self.record.lock()
    }
}

fn revision(number: u64) -> Revision {
    Revision(number.to_string())
}

impl Witness for SimulatedWitness {
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>> {
        Box::pin(async {
            self.travel().await?;
            let (record, number) = *self.record();
            self.travel().await?;
            Ok(Some((record, revision(number))))
        })
    }

    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>> {
        Box::pin(async move {
            self.travel().await?;
            let written = {
                let mut current = self.record();
                let is_expected = expected == Some(revision(current.1));
                if is_expected {
                    let before = current.0;
                    if record.epoch < before.epoch || record.min_view < before.min_view {
                        let text = format!("the witness went back from {before:?} to {record:?}");
                        self.violations.lock().push(text);
                    }
                    *current = (record, current.1 + 1);
                    let by = Process::current();
                    tracing::info!(?by, electorate = ?record.electorate, backlog = ?record.backlog, "the witness changes");
                }
                is_expected.then(|| revision(current.1))
            };
            self.travel().await?;
            Ok(written)
        })
    }

    fn lease(&self) -> Duration {
        LEASE
    }
}
