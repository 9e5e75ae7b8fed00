//! A scenario in which the data does not fit in the pool.

use super::stage::Scenario;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_too_small() {
    Scenario::new("too small")
        .with(|up| up.memory("1MiB"))
        .run(async |stage| {
            for _ in 0..4 {
                stage.work().await;
            }
        })
        .await;
}
