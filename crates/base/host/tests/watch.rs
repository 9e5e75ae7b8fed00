//! Tests for the watch channel.

use infinicache_host::watch::*;

#[tokio::test]
async fn receiver_sees_changes_and_close() {
    let (sender, mut receiver) = channel(0);
    sender.send_replace(1);
    receiver.changed().await.unwrap();
    assert_eq!(receiver.borrow(), 1);
    let waiting = tokio::spawn(async move {
        let three = receiver.wait_for(|it| *it == 3).await;
        (three, receiver.changed().await)
    });
    tokio::task::yield_now().await;
    sender.send_modify(|it| *it = 2);
    tokio::task::yield_now().await;
    assert!(!sender.send_if_modified(|_| false));
    sender.send_modify(|it| *it += 1);
    drop(sender);
    assert_eq!(waiting.await.unwrap(), (Ok(3), Err(Closed)));
}

#[tokio::test]
async fn mark_unchanged_and_mark_changed_apply() {
    let (sender, mut receiver) = channel(());
    sender.send_replace(());
    receiver.mark_unchanged();
    let waiting = tokio::time::timeout(std::time::Duration::ZERO, receiver.changed());
    assert!(waiting.await.is_err());
    receiver.mark_changed();
    receiver.changed().await.unwrap();
}
