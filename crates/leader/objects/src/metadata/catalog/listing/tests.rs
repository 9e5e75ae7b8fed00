//! Tests listings against a model, while the catalog changes.

use std::collections::{BTreeMap, BTreeSet};

use infinicache_keys::{internal_key::FlushScope, tenant::Prefix};
use infinicache_wire::Version;
use proptest::{collection::vec, option, prelude::*};

use super::*;
use crate::metadata::{
    catalog::{Catalog, fixture, flushes::Flush},
    key_changes::Change,
};

const NOW_MS: u64 = 100;

fn request(prefix: &str) -> ListRequest {
    ListRequest {
        prefix: prefix.to_owned().into(),
        ..ListRequest::default()
    }
}

/// Returns a page, and the number of steps that it took.
fn list(catalog: &Catalog, keys: &Namespace, request: &ListRequest) -> (ListPage, usize) {
    let (mut listing, mut steps) = (Listing::new(keys, request), 0);
    while !listing.is_complete() {
        catalog.advance(&mut listing, NOW_MS);
        steps += 1;
    }
    (listing.finish(), steps)
}

fn put(catalog: &Catalog, key: &str, size: u64, expires_at: Option<u64>) {
    catalog.insert(fixture::object(key, size, (1, 2), expires_at));
}

fn text(length: std::ops::Range<usize>) -> impl Strategy<Value = String> {
    vec(prop::sample::select(&['a', 'b', '/', '\0'][..]), length).prop_map(String::from_iter)
}

#[derive(Clone, Debug)]
enum Operation {
    /// The database, the key, the size, and whether the value has expired.
    Put(u64, String, u64, bool),
    Delete(u64, String),
    /// The prefix, the key to start after, the delimiter and the limit.
    List(String, Option<String>, Option<String>, usize),
}

fn operations() -> impl Strategy<Value = Vec<Operation>> {
    let put = (0..2u64, text(0..5), 1..99u64, prop::bool::weighted(0.2));
    let list = (
        text(0..3),
        option::of(text(0..4)),
        option::of(text(0..3)),
        1..5usize,
    );
    let operation = prop_oneof![
        5 => put.prop_map(|it| Operation::Put(it.0, it.1, it.2, it.3)),
        2 => (0..2u64, text(0..3)).prop_map(|it| Operation::Delete(it.0, it.1)),
        1 => list.prop_map(|it| Operation::List(it.0, it.1, it.2, it.3)),
    ];
    vec(operation, 0..120)
}

fn stored(database: u64, key: &str) -> String {
    let stored = Database::new(database).unwrap().encode(key.as_bytes());
    String::from_utf8(stored.into_owned()).unwrap()
}

proptest! {
    #[test]
    fn pages_match_a_model(operations in operations(), tenant in "a?") {
        let (catalog, mut model) = (Catalog::default(), BTreeMap::new());
        let keys = Namespace { prefix: Prefix::new(tenant.as_bytes()).unwrap(), ..Namespace::default() };
        for operation in operations {
            let (prefix, after, delimiter, limit) = match operation {
                Operation::Put(database, key, size, is_expired) => {
                    put(&catalog, &stored(database, &key), size, is_expired.then_some(NOW_MS));
                    model.insert((database, key), (!is_expired).then_some(size));
                    continue;
                }
                Operation::Delete(database, key) => {
                    if let Some(object) = catalog.peek(stored(database, &key).as_bytes()) {
                        catalog.remove(&object, Change::Deleted);
                    }
                    model.remove(&(database, key));
                    continue;
                }
                Operation::List(prefix, after, delimiter, limit) => (prefix, after, delimiter, limit),
            };
            // Each item is a key with its size, or a common prefix.
            let mut expected = BTreeSet::new();
            for ((database, key), size) in &model {
                let key = key.strip_prefix(&tenant).filter(|it| it.starts_with(&prefix));
                let (0, Some(key), Some(size)) = (database, key, size) else { continue };
                let end = delimiter.iter().filter(|it| !it.is_empty()).find_map(|it| {
                    Some(prefix.len() + key[prefix.len()..].find(it)? + it.len())
                });
                let name = key[..end.unwrap_or(key.len())].to_owned();
                if Some(&name) > after.as_ref() {
                    expected.insert((Bytes::from(name), end.is_none().then_some(*size)));
                }
            }
            let (after, delimiter) = (after.map(Bytes::from), delimiter.map(Bytes::from));
            let mut request = ListRequest { after, delimiter, limit, ..request(&prefix) };
            let mut expected = expected.into_iter().peekable();
            loop {
                let (page, _) = list(&catalog, &keys, &request);
                let (entries, prefixes): (Vec<_>, Vec<_>) =
                    expected.by_ref().take(limit).partition(|it| it.1.is_some());
                let listed = page.entries.iter().map(|it| (it.key.clone(), Some(it.size)));
                prop_assert_eq!(Vec::from_iter(listed), entries);
                prop_assert_eq!(page.prefixes, Vec::from_iter(prefixes.into_iter().map(|it| it.0)));
                prop_assert_eq!(page.next.is_some(), expected.peek().is_some());
                let Some(next) = page.next else { break };
                request.after = Some(next);
            }
        }
    }
}

#[test]
fn changes_while_a_prefix_is_being_indexed_are_listed() {
    let (catalog, keys, count) = (Catalog::default(), Namespace::default(), 3 * STEP);
    let name = |number: usize| format!("b/{number:04}");
    (0..count).for_each(|it| put(&catalog, &name(it), 1, None));
    catalog.advance(&mut Listing::new(&keys, &request("b/")), NOW_MS);
    // On both sides of the slot that the abandoned listing has reached.
    for first in [0, count - 2] {
        catalog.remove(
            &catalog.peek(name(first).as_bytes()).unwrap(),
            Change::Deleted,
        );
        put(&catalog, &name(first + 1), 2, None);
        put(&catalog, &name(count + first), 3, None);
    }
    let (page, _) = list(&catalog, &keys, &request("b/"));
    let changed = page.entries.iter().filter(|it| it.size > 1);
    let changed: Vec<_> = changed.map(|it| (it.key.clone(), it.size)).collect();
    let expected = [(1, 2), (count - 1, 2), (count, 3), (2 * count - 2, 3)];
    assert_eq!(changed, expected.map(|(at, size)| (name(at).into(), size)));
    assert_eq!(page.entries.len(), count);
}

#[tokio::test]
async fn page_does_not_visit_grouped_expired_or_flushed_keys() {
    let (catalog, keys) = (Catalog::default(), Namespace::default());
    for number in 0..10 * STEP {
        put(&catalog, &format!("b/expired{number}"), 1, Some(NOW_MS));
        put(&catalog, &format!("b/group/{number}"), 1, None);
    }
    put(&catalog, "b/last", 1, None);
    let request = ListRequest {
        delimiter: Some("/".into()),
        ..request("b/")
    };
    let (first, _) = list(&catalog, &keys, &request);
    assert_eq!((first.entries.len(), first.prefixes.len()), (1, 1));
    assert_eq!(list(&catalog, &keys, &request), (first, 1));

    let flush = || Flush {
        scope: FlushScope {
            prefix: Prefix::default(),
            database: None,
        },
        version: Version {
            epoch: 1,
            counter: 2,
        },
        is_recovered: false,
        marker: Default::default(),
    };
    catalog.begin_flush(&Prefix::default(), flush, || ());
    assert_eq!(list(&catalog, &keys, &request), (ListPage::default(), 1));
}

#[test]
fn many_prefixes_share_one_index() {
    let (catalog, keys) = (Catalog::default(), Namespace::default());
    (0..200).for_each(|it| put(&catalog, &format!("{it}/key"), 1, None));
    for number in (0..200).chain(0..200) {
        let (page, steps) = list(&catalog, &keys, &request(&format!("{number}/")));
        assert_eq!(page.entries.len(), 1);
        assert!(steps == 1 || number <= 64, "{number}");
    }
}

#[test]
fn successor_skips_all_keys_with_the_prefix() {
    assert_eq!(successor(b"a/"), Some(b"a0".to_vec()));
    assert_eq!(successor(b"a\xff\xff"), Some(b"b".to_vec()));
    assert_eq!(successor(b"\xff"), None);
}
