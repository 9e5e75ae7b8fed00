//! Uses loom to check that `watch` loses no wakeup in any thread interleaving.

#[expect(
    dead_code,
    unreachable_pub,
    reason = "the library's module is included unchanged"
)]
#[path = "../src/watch.rs"]
mod watch;

use loom::{future::block_on, model, sync, thread};

#[test]
fn receiver_sees_final_value_of_live_sender() {
    model(|| {
        let (sender, mut receiver) = watch::channel(0);
        let waiting = thread::spawn(move || block_on(receiver.wait_for(|value| *value == 2)));
        sender.send_replace(1);
        sender.send_replace(2);
        assert_eq!(waiting.join().unwrap(), Ok(2));
    });
}

#[test]
fn receiver_sees_change_before_close() {
    model(|| {
        let (sender, mut receiver) = watch::channel(0);
        thread::spawn(move || sender.send_replace(1));
        assert_eq!(block_on(receiver.changed()), Ok(()));
        assert_eq!(block_on(receiver.changed()), Err(watch::Closed));
    });
}
