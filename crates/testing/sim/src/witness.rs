//! The witness of replicas: late now and then, and out of reach for a while.

use std::{collections::BTreeSet, io, net::IpAddr, time::Duration};

use futures_util::future::BoxFuture;
use infinicache_host::simulation::{Process, range};
use infinicache_platform::witness::{Electorate, Record, Revision, Witness};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use crate::draw::chance;

/// For how long a proxy without members relies on it.
const LEASE: Duration = Duration::from_secs(2);

/// How long a request takes that comes to nothing.
const LOST: Duration = Duration::from_secs(2);

/// One record, in the memory of no process.
#[derive(Debug)]
pub(crate) struct SimulatedWitness {
    record: Mutex<(Record, u64)>,
    /// Who does not reach it.
    cut_off: Mutex<BTreeSet<IpAddr>>,
}

impl SimulatedWitness {
    /// It says that there is nothing yet.
    pub(crate) fn new() -> Self {
        let record = Record {
            epoch: 0,
            run: infinicache_wire::RunId(0),
            electorate: Electorate::Nobody,
            lease_ms: 0,
            told_ms: 0,
        };
        Self {
            record: Mutex::new((record, 0)),
            cut_off: Mutex::default(),
        }
    }

    /// A process does not reach it any more.
    pub(crate) fn cut_off(&self, process: &Process) {
        tracing::info!(?process, "the witness is out of reach");
        self.unreached().insert(process.address());
    }

    /// All reach it again.
    pub(crate) fn mend(&self) {
        self.unreached().clear();
    }

    fn unreached(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.cut_off.lock()
    }

    /// A request, or an answer, is under way.
    async fn travel(&self) -> io::Result<()> {
        let from = Process::current().map(|it| it.address());
        let is_cut_off = from.is_some_and(|from| self.unreached().contains(&from));
        if is_cut_off || chance(4) {
            sleep(LOST).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let longest = if chance(5) { 1_500 } else { 20 };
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
                    *current = (record, current.1 + 1);
                    let by = Process::current();
                    tracing::info!(?by, electorate = ?record.electorate, "the witness changes");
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
