use std::future::ready;

use futures_util::{FutureExt, future::BoxFuture};

use super::*;
use crate::{
    Settings,
    fixture::{self, NodeScript},
    parts::SharedState,
};

/// The members' lease, which is much shorter than the witness's.
const MEMBERS_LEASE: Duration = Duration::from_millis(50);

/// A witness whose revisions are the records themselves.
#[derive(Debug, Default)]
struct MemoryWitness(Mutex<Option<Record>>);

fn revision(record: Record) -> Revision {
    Revision(format!("{record:?}"))
}

impl MemoryWitness {
    fn min_view(&self) -> ViewId {
        self.0.lock().unwrap().min_view
    }

    /// Stores the record of an earlier leader, which has already expired.
    fn set_predecessor(&self, electorate: Electorate) {
        *self.0.lock() = Some(Record {
            epoch: 0,
            run: RunId(0),
            electorate,
            lease_ms: 0,
            told_ms: 0,
            backlog: BacklogMark::Empty,
            min_view: ViewId::default(),
        });
    }
}

impl Witness for MemoryWitness {
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>> {
        let record = *self.0.lock();
        ready(Ok(record.map(|record| (record, revision(record))))).boxed()
    }

    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>> {
        let mut current = self.0.lock();
        let is_expected = current.map(revision) == expected;
        if is_expected {
            *current = Some(record);
        }
        ready(Ok(is_expected.then(|| revision(record)))).boxed()
    }

    fn lease(&self) -> Duration {
        Duration::from_secs(600)
    }
}

fn leader() -> (Arc<LeaderRecord>, Arc<MemoryWitness>) {
    let witness = Arc::new(MemoryWitness::default());
    let settings = Settings {
        lease: MEMBERS_LEASE,
        witness: Some(witness.clone()),
        ..fixture::settings(fixture::TIMING, String::new())
    };
    let record = SharedState::new(settings, Vec::new()).leader_record();
    (record.unwrap(), witness)
}

#[tokio::test]
async fn witness_lease_ends_with_that_of_the_first_members() {
    let (record, _) = leader();
    record.acquire().await.unwrap();
    let writing = record.write(Electorate::Members, record.witness.lease());
    assert!(writing.await.unwrap());
    time::sleep(2 * MEMBERS_LEASE).await;
    record.lease.beat();
    assert!(!record.lease.may_serve());
}

#[tokio::test]
async fn empty_start_ends_the_views_of_its_own_attempts() {
    let (record, witness) = leader();
    let view = NodeScript::default().promise().view.unwrap();
    record.membership.inherit_view(&view, &[]);
    record.membership.reset_view();
    record.acquire().await.unwrap();
    let proposed = ViewId {
        epoch: record.epoch.get(),
        number: 1,
    };
    assert!(proposed < witness.min_view());
}

#[tokio::test]
async fn first_view_ends_the_proposals_of_earlier_leaders() {
    let (record, witness) = leader();
    let epoch = record.epoch.get();
    let acquiring = record.acquire_with_members(ViewId::default(), epoch, true);
    assert!(acquiring.await.unwrap());
    record.end_earlier_views();
    record.resign().await;
    assert_eq!(witness.min_view(), ViewId { epoch, number: 0 });
}

#[tokio::test]
async fn leader_that_skipped_recovery_steps_down_if_members_have_joined() {
    let (record, witness) = leader();
    witness.set_predecessor(Electorate::Nobody);
    assert!(record.confirms_empty_pool().await);
    witness.set_predecessor(Electorate::Members);
    assert_eq!(record.acquire().await, Err(StepDown::OtherLeader));
}
