//! Answers are gathered in whichever order threads give them: loom tries each.

#[path = "../src/mux/gather_slot.rs"]
mod gather_slot;

use std::sync::Arc;

use infinicache_wire::Reply;
use loom::{future::block_on, model, sync, thread};

use self::gather_slot::{GatherSlot, Gathering};

/// Of two members one answers, and the link to the other ends.
fn ask_two() -> Arc<Gathering> {
    let gathering = Arc::new(Gathering::new(2));
    let [answers, ends] = [0, 1].map(|index| GatherSlot::new(&gathering, index));
    thread::spawn(move || answers.answer(Reply::DONE));
    thread::spawn(move || drop(ends));
    gathering
}

#[test]
fn the_last_answer_wakes_the_caller() {
    model(|| {
        let gathering = ask_two();
        block_on(gathering.complete());
        assert_eq!(gathering.answers(), [Reply::DONE, Reply::Unreachable]);
    });
}

#[test]
fn a_caller_that_waits_no_longer_has_each_answer_or_that_it_is_late() {
    model(|| {
        let answers = ask_two().answers();
        assert!(matches!(
            answers[..],
            [
                Reply::Done { .. } | Reply::Late,
                Reply::Unreachable | Reply::Late
            ]
        ));
    });
}
