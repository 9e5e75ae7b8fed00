//! Tests the checker on small valid and invalid histories.

use std::time::Duration;

use super::{check::Violation, *};

/// A builder for the history of one key, with times in milliseconds.
#[derive(Default)]
struct HistoryBuilder(Vec<Event>);

impl HistoryBuilder {
    fn then(
        mut self,
        (invoked, completed): (u64, u64),
        operation: Operation,
        outcome: Outcome,
    ) -> Self {
        self.0.push(Event {
            key: "key".into(),
            operation,
            invoked: Duration::from_millis(invoked),
            completed: Duration::from_millis(completed),
            outcome,
        });
        self
    }

    fn set(self, at: (u64, u64), number: u32, outcome: Outcome) -> Self {
        self.then(at, set(number), outcome)
    }

    fn get(self, at: (u64, u64), number: u32) -> Self {
        self.then(at, Operation::Get, Outcome::Read(Ok(value(number))))
    }

    fn miss(self, at: (u64, u64)) -> Self {
        self.then(at, Operation::Get, Outcome::NotApplied)
    }

    fn delete(self, at: (u64, u64), outcome: Outcome) -> Self {
        self.then(at, Operation::Delete, outcome)
    }

    fn wrong(self, at: (u64, u64), bytes: &[u8]) -> Self {
        let read = Outcome::Read(Value::identify(bytes));
        self.then(at, Operation::Get, read)
    }

    #[track_caller]
    fn assert_valid(&self) {
        assert_eq!(check(&self.0, 0).map(drop), Ok(()));
    }

    /// Returns the violation, and asserts that there is exactly one.
    #[track_caller]
    fn violation(&self) -> Violation {
        let mut violations = check(&self.0, 0).expect_err("a violation");
        assert_eq!(violations.len(), 1, "{violations:?}");
        violations.remove(0)
    }

    #[track_caller]
    fn assert_came_back(&self) {
        let violation = self.violation();
        let came_back = matches!(violation, Violation::CameBack { .. });
        assert!(came_back, "{violation}");
    }
}

fn value(number: u32) -> Value {
    Value {
        writer: 1,
        number,
        size: 1000,
    }
}

fn set(number: u32) -> Operation {
    Operation::Set {
        value: value(number),
        only_if: None,
        ttl: None,
    }
}

fn set_for(number: u32, millis: u64) -> Operation {
    Operation::Set {
        value: value(number),
        only_if: None,
        ttl: Some(Duration::from_millis(millis)),
    }
}

fn set_only_if(number: u32, only: Only) -> Operation {
    Operation::Set {
        value: value(number),
        only_if: Some(only),
        ttl: None,
    }
}

fn begin() -> HistoryBuilder {
    HistoryBuilder::default().set((0, 10), 1, Outcome::Done)
}

#[test]
fn read_during_a_write_may_return_either_value() {
    begin()
        .set((20, 60), 2, Outcome::Done)
        .get((22, 30), 1)
        .get((24, 50), 2)
        .get((25, 55), 1)
        .get((70, 80), 2)
        .assert_valid();
}

#[test]
fn stale_read_after_overwrite_is_detected() {
    begin()
        .set((20, 30), 2, Outcome::Done)
        .get((40, 50), 1)
        .assert_came_back();
}

#[test]
fn old_value_after_new_value_is_detected() {
    begin()
        .set((20, 100), 2, Outcome::Done)
        .get((30, 40), 2)
        .get((50, 60), 1)
        .assert_came_back();
}

#[test]
fn read_after_delete_is_detected() {
    begin()
        .delete((20, 30), Outcome::Done)
        .get((40, 50), 1)
        .assert_came_back();
}

#[test]
fn value_returning_after_a_miss_is_detected() {
    begin()
        .delete((20, 200), Outcome::Done)
        .miss((40, 50))
        .get((60, 70), 1)
        .assert_came_back();
}

#[test]
fn unwritten_value_is_detected() {
    let violation = begin().get((20, 30), 7).violation();
    assert!(matches!(violation, Violation::NeverWritten { .. }));
    let early = HistoryBuilder::default()
        .get((0, 10), 1)
        .set((20, 30), 1, Outcome::Done);
    assert!(matches!(early.violation(), Violation::NeverWritten { .. }));
}

#[test]
fn mixed_and_truncated_values_are_detected() {
    let (one, two) = (value(1).bytes(), value(2).bytes());
    let mixed = [&one[..500], &two[500..]].concat();
    for bytes in [&mixed[..], &one[..999], &one[..10], &[]] {
        let violation = begin().wrong((20, 30), bytes).violation();
        assert!(matches!(violation, Violation::Wrong { .. }), "{violation}");
    }
}

#[test]
fn miss_needs_a_delete_or_a_counted_removal() {
    HistoryBuilder::default().miss((0, 10)).assert_valid();
    begin().miss((5, 20)).assert_valid();
    begin()
        .delete((20, 30), Outcome::Done)
        .miss((40, 50))
        .assert_valid();
    begin()
        .delete((20, 60), Outcome::Done)
        .miss((30, 50))
        .assert_valid();
    let unexplained = begin().miss((20, 30)).miss((40, 50));
    let violation = unexplained.violation();
    assert!(matches!(
        violation,
        Violation::Unexplained { vanished: 1, .. }
    ));
    assert_eq!(check(&unexplained.0, 1).unwrap().vanished, 1);
    // If the key is rewritten and vanishes again, that needs a second removal.
    let twice = unexplained.set((60, 70), 2, Outcome::Done).miss((80, 90));
    assert!(check(&twice.0, 1).is_err());
    assert!(check(&twice.0, 2).is_ok());
}

#[test]
fn delete_before_a_write_does_not_explain_a_miss() {
    let violation = HistoryBuilder::default()
        .delete((0, 5), Outcome::NotApplied)
        .set((10, 20), 1, Outcome::Done)
        .miss((30, 40))
        .violation();
    assert!(matches!(violation, Violation::Unexplained { .. }));
}

#[test]
fn read_after_expiry_is_detected() {
    let story = HistoryBuilder::default().then((0, 10), set_for(1, 500), Outcome::Done);
    story.get((1000, 1010), 1).violation();
    let story = HistoryBuilder::default()
        .then((0, 10), set_for(1, 500), Outcome::Done)
        .get((400, 410), 1)
        .miss((600, 610));
    story.assert_valid();
    let violation = begin()
        .then(
            (20, 30),
            Operation::Expire(Duration::from_millis(200)),
            Outcome::Done,
        )
        .get((500, 510), 1)
        .violation();
    assert!(matches!(violation, Violation::Outlived { .. }));
    begin()
        .then(
            (20, 30),
            Operation::Expire(Duration::from_millis(200)),
            Outcome::Done,
        )
        .then(
            (40, 50),
            Operation::Expire(Duration::from_millis(900)),
            Outcome::Done,
        )
        .get((500, 510), 1)
        .assert_valid();
}

#[test]
fn unexpired_ttl_does_not_explain_a_miss() {
    let violation = HistoryBuilder::default()
        .then((0, 10), set_for(1, 5_000), Outcome::Done)
        .miss((600, 610))
        .violation();
    assert!(matches!(violation, Violation::Unexplained { .. }));
}

#[test]
fn read_of_a_rejected_write_is_detected() {
    let refused = set_only_if(2, Only::Absent);
    let violation = begin()
        .then((20, 30), refused, Outcome::NotApplied)
        .get((40, 50), 2)
        .violation();
    assert!(matches!(violation, Violation::NeverWritten { .. }));
    let violation = begin()
        .set((20, 30), 2, Outcome::Failed)
        .get((40, 50), 2)
        .violation();
    assert!(matches!(violation, Violation::NeverWritten { .. }));
}

#[test]
fn impossible_condition_is_detected() {
    let violation = begin()
        .then((20, 30), set_only_if(2, Only::Absent), Outcome::Done)
        .violation();
    assert!(matches!(violation, Violation::Unexplained { .. }));
    let violation = HistoryBuilder::default()
        .then((20, 30), set_only_if(2, Only::Present), Outcome::Done)
        .violation();
    assert!(matches!(violation, Violation::FromNowhere { .. }));
    let violation = begin()
        .delete((20, 30), Outcome::Done)
        .delete((40, 50), Outcome::Done)
        .violation();
    assert!(matches!(violation, Violation::FromNowhere { .. }));
}

#[test]
fn write_with_unknown_outcome_may_appear_or_not() {
    let story = || begin().set((20, 30), 2, Outcome::Unknown);
    story().get((40, 50), 1).get((60, 70), 1).assert_valid();
    story().get((40, 50), 1).get((60, 70), 2).assert_valid();
    story().get((40, 50), 2).get((60, 70), 1).assert_came_back();
    begin()
        .delete((20, 30), Outcome::Unknown)
        .get((40, 50), 1)
        .miss((60, 70))
        .assert_valid();
}
