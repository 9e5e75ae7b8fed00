//! No wake-up of `watch` is lost, in whichever order threads take its lock: loom tries each.

#[expect(
    dead_code,
    unreachable_pub,
    reason = "the module of the library, as it is"
)]
#[path = "../src/watch.rs"]
mod watch;

use loom::{future::block_on, model, sync, thread};

#[test]
fn a_receiver_sees_the_last_value_of_a_sender_that_stays() {
    model(|| {
        let (sender, mut receiver) = watch::channel(0);
        let waiting = thread::spawn(move || block_on(receiver.wait_for(|value| *value == 2)));
        sender.send_replace(1);
        sender.send_replace(2);
        assert_eq!(waiting.join().unwrap(), Ok(2));
    });
}

#[test]
fn a_receiver_sees_a_change_before_the_end() {
    model(|| {
        let (sender, mut receiver) = watch::channel(0);
        thread::spawn(move || sender.send_replace(1));
        assert_eq!(block_on(receiver.changed()), Ok(()));
        assert_eq!(block_on(receiver.changed()), Err(watch::Closed));
    });
}
