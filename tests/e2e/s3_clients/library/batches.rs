//! Tests the library's operations on many objects.

use infinicache_client::{ErrorKind, ObjectOptions};

use super::{Gateway, MIB, assert_fails, assert_has, connect, put, value};

#[tokio::test]
async fn each_object_of_a_batch_has_its_own_result() {
    let gateway = Gateway::start(|up| up).await;
    let bucket = connect(&gateway.cluster).bucket("scratch");
    put(&bucket, "taken", &value(1, 9)).await.unwrap();
    let keys = ["a", "taken", "", "large", "a"].map(String::from);
    let values = [(2, 100), (3, 100), (4, 100), (5, MIB), (6, 100)];
    let values = values.map(|(number, size)| value(number, size));
    let objects = Vec::from_iter(keys.clone().into_iter().zip(values.clone()));
    let options = ObjectOptions::default().if_absent().metadata("step", "7");
    let stored = bucket.put_many(objects.clone(), &options).await;
    let [first, taken, empty, large, repeated] = stored.try_into().unwrap();
    assert_fails(taken, ErrorKind::PreconditionFailed);
    assert_fails(empty, ErrorKind::InvalidInput);
    assert_fails(repeated, ErrorKind::PreconditionFailed);

    let wanted = ["a", "absent", "large"].map(String::from);
    let [small, absent, big] = bucket.stat_many(&wanted).await.try_into().unwrap();
    assert_fails(absent, ErrorKind::NotFound);
    assert_eq!(big.unwrap().etag, large.unwrap());
    let small = small.unwrap();
    assert_eq!(small, bucket.stat("a").await.unwrap());
    assert_eq!(
        (small.etag, &*small.metadata["step"]),
        (first.unwrap(), "7")
    );
    let [small, absent, big] = bucket.get_many(&wanted).await.try_into().unwrap();
    assert_fails(absent, ErrorKind::NotFound);
    assert!(small.unwrap() == values[0] && big.unwrap() == values[3]);

    bucket.put_many(objects, &ObjectOptions::default()).await;
    assert_has(&bucket, "a", &values[4]).await;
}
