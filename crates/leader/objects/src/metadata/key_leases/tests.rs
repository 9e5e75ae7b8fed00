use std::pin::pin;

use futures_util::FutureExt;

use super::*;

const HOLDER: u64 = 7;

async fn renew(leases: &KeyLeases, last: Option<&Renewed>) -> Renewed {
    let renewal = Renewal {
        holder: HOLDER,
        session: last.map(|it| it.session),
        acknowledged: last.map_or(0, |it| it.sequence),
        ..Renewal::default()
    };
    let renewing = leases.renew(&renewal, Version::default, || Duration::MAX);
    renewing.await.unwrap()
}

fn grant(leases: &KeyLeases, key: &[u8]) -> Option<Grant> {
    leases.grant(leases.request(HOLDER), key)
}

#[tokio::test(start_paused = true)]
async fn change_waits_for_the_acknowledgement_of_its_own_key() {
    let leases = KeyLeases::default();
    assert_eq!(grant(&leases, b"a"), None);
    let first = renew(&leases, None).await;
    let id = grant(&leases, b"a").unwrap().key;
    // An eviction has begun the revocation.
    leases.begin_revoke(b"a");
    let mut change = pin!(leases.revoke(b"a"));
    assert!(leases.revoke(b"b").now_or_never().is_some());
    let second = renew(&leases, Some(&first)).now_or_never().unwrap();
    assert_eq!(second.revoked, [Revoked::Key(id)]);
    assert!((&mut change).now_or_never().is_none());
    assert!(renew(&leases, Some(&second)).now_or_never().is_none());
    assert!(change.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn holder_that_renews_without_acknowledging_delays_a_change_once() {
    let leases = KeyLeases::default();
    let first = renew(&leases, None).await;
    grant(&leases, b"a").unwrap();
    let began = clock::now();
    leases.begin_revoke(b"a");
    time::sleep(SESSION_TIME / 2).await;
    renew(&leases, Some(&first)).await;
    leases.revoke(b"a").await;
    leases.revoke(b"a").await;
    assert_eq!(clock::now() - began, SESSION_TIME);
}

#[tokio::test(start_paused = true)]
async fn read_that_overlaps_a_revocation_of_all_gets_no_lease() {
    let leases = KeyLeases::default();
    renew(&leases, None).await;
    let request = leases.request_for(HOLDER, "user");
    let suspension = leases.suspend().await;
    assert_eq!(grant(&leases, b"a"), None);
    drop(suspension);
    assert_eq!(leases.grant(request, b"a"), None);
    let later = leases.grant(leases.request_for(HOLDER, "user"), b"a");
    assert_ne!(later.unwrap().scope, request.scope);
}

#[tokio::test(start_paused = true)]
async fn leases_and_revocations_are_bounded() {
    let leases = KeyLeases::default();
    let first = renew(&leases, None).await;
    let keys = (0_u32..).map(|it| it.to_le_bytes().repeat(4096));
    let keys = Vec::from_iter(keys.take_while(|it| grant(&leases, it).is_some()));
    assert!(keys.len() * keys[0].len() <= MAX_BYTES);
    assert!(keys.iter().all(|it| leases.begin_revoke(it)));
    assert_eq!(renew(&leases, Some(&first)).await.revoked, [Revoked::All]);
    time::sleep(SESSION_TIME).await;
    leases.sweep();
    assert!(!leases.begin_revoke(&keys[0]));
}
