//! Remembers an origin's listings, and answers other queries from them.
//!
//! A query is answered only where earlier listings were complete. A listing that omits objects
//! would make a reader of a directory return part of its data without an error.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::listing::{ListQuery, ListedObject, ObjectPage, PageBuilder};

/// The approximate memory for one origin's listings, in bytes.
const MAX_BYTES: usize = 32 << 20;

/// The approximate size of an entry without its text, in bytes.
const ENTRY_BYTES: usize = 128;

/// The maximum number of pages, because each write scans them all.
const MAX_PAGES: usize = 2_048;

/// The maximum number of names in a page's range that may have been written since.
const MAX_CHANGED: usize = 256;

/// The recent listings of one origin, within a memory limit. The oldest are dropped first.
#[derive(Debug, Default)]
pub struct ListingCache {
    /// By ticket, so in the order in which they were requested.
    pages: BTreeMap<u64, CachedPage>,
    /// The prefixes of the listings in progress, by ticket.
    pending: BTreeMap<u64, String>,
    last_ticket: u64,
    bytes: usize,
}

/// Identifies a listing in progress. See [`ListingCache::begin`].
#[derive(Debug)]
pub struct ListingTicket(u64);

/// A page, which is complete for the names after `query.after`, up to `page.next`.
#[derive(Debug)]
struct CachedPage {
    query: ListQuery,
    page: ObjectPage,
    listed_at: Instant,
    /// The names that may have been written or deleted since. The page is of no use for them.
    changed: BTreeSet<String>,
    bytes: usize,
}

impl CachedPage {
    /// Returns whether an object called `name` would appear in this page, or change it.
    fn is_changed_by(&self, name: &[u8]) -> bool {
        let is_before_end = |last: &String| {
            // The page may end with a common prefix of the name.
            name <= last.as_bytes() || name.starts_with(last.as_bytes())
        };
        name.starts_with(self.query.prefix.as_bytes())
            && name > &self.query.after[..]
            && self.page.next.as_ref().is_none_or(is_before_end)
    }

    /// Returns whether this page has everything that `wanted` needs directly after `position`.
    fn continues(&self, wanted: &PageBuilder, position: &[u8]) -> bool {
        let prefix = &wanted.query().prefix;
        let begins_in_time =
            &self.query.after[..] <= position || self.query.after.as_slice() < prefix.as_bytes();
        let ends_later = |last: &String| last.as_bytes() > position && last >= prefix;
        if !prefix.starts_with(&self.query.prefix)
            || !begins_in_time
            || self.changed.iter().any(|it| wanted.wants(it))
            || !self.page.next.as_ref().is_none_or(ends_later)
        {
            return false;
        }
        // A page that starts within a common prefix omits it.
        let own = PageBuilder::new(self.query.clone());
        let after = String::from_utf8_lossy(&self.query.after);
        let omitted = own.common_prefix(&after);
        let listed = self.page.prefixes.iter().map(String::as_str);
        let hides_names = |it: &str| wanted.common_prefix(it).is_none() && wanted.wants_below(it);
        !listed.clone().any(hides_names) && !omitted.is_some_and(|it| wanted.wants_below(it))
    }

    fn add_to(&self, wanted: &mut PageBuilder) {
        let mut prefixes = self.page.prefixes.iter().peekable();
        for object in &self.page.objects {
            while let Some(prefix) = prefixes.next_if(|it| **it < object.key) {
                wanted.add_prefix(prefix);
            }
            if wanted.wants(&object.key) && !wanted.is_complete() {
                wanted.add(object.clone());
            }
        }
        prefixes.for_each(|it| wanted.add_prefix(it));
    }
}

impl ListingCache {
    /// Announces a listing of `prefix`, before its request is sent.
    pub fn begin(&mut self, prefix: &str) -> ListingTicket {
        self.last_ticket += 1;
        self.pending.insert(self.last_ticket, prefix.to_owned());
        // A listing that fails or is cancelled does not return its ticket.
        if self.pending.len() > MAX_PAGES {
            self.pending.pop_first();
        }
        ListingTicket(self.last_ticket)
    }

    /// Stores the result of a listing, unless one of its objects was written since it began.
    pub fn insert(
        &mut self,
        ListingTicket(ticket): ListingTicket,
        query: ListQuery,
        page: ObjectPage,
        now: Instant,
    ) {
        if self.pending.remove(&ticket).is_none() {
            return;
        }
        let text = |it: &ListedObject| it.key.len() + it.etag.as_ref().map_or(0, String::len);
        let texts = page.objects.iter().map(text);
        let texts = texts.chain(page.prefixes.iter().map(String::len));
        let texts = texts.chain([query.prefix.len() + query.after.len() + query.delimiter.len()]);
        let bytes = texts.map(|it| it + ENTRY_BYTES).sum();
        self.remove(|it| it.query == query);
        self.bytes += bytes;
        let page = CachedPage {
            query,
            page,
            listed_at: now,
            changed: BTreeSet::new(),
            bytes,
        };
        self.pages.insert(ticket, page);
        self.shrink();
    }

    fn shrink(&mut self) {
        while (self.bytes > MAX_BYTES || self.pages.len() > MAX_PAGES)
            && let Some((_, oldest)) = self.pages.pop_first()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Stops answering the queries that a write or a delete of the object `name` would change.
    pub fn invalidate(&mut self, name: &[u8]) {
        let pending = &mut self.pending;
        pending.retain(|_, prefix| !name.starts_with(prefix.as_bytes()));
        // An origin's names are text.
        let Ok(text) = str::from_utf8(name) else {
            return;
        };
        for page in self.pages.values_mut().filter(|it| it.is_changed_by(name)) {
            if page.changed.insert(text.to_owned()) {
                page.bytes += text.len() + ENTRY_BYTES;
                self.bytes += text.len() + ENTRY_BYTES;
            }
        }
        self.remove(|it| it.changed.len() > MAX_CHANGED);
        self.shrink();
    }

    fn remove(&mut self, should_remove: impl Fn(&CachedPage) -> bool) {
        let removed = self.pages.extract_if(.., |_, it| should_remove(it));
        self.bytes -= removed.map(|(_, it)| it.bytes).sum::<usize>();
    }

    /// Answers `query` from the pages that are at most `max_age` old, preferring the newest. The
    /// result ends early where they do. Returns `None` if they do not cover its start.
    pub fn page(&self, query: &ListQuery, max_age: Duration, now: Instant) -> Option<ObjectPage> {
        let mut wanted = PageBuilder::new(query.clone());
        let mut position = &query.after[..];
        loop {
            let mut recent = self.pages.values().rev();
            let Some(cached) = recent.find(|it| {
                now.saturating_duration_since(it.listed_at) <= max_age
                    && it.continues(&wanted, position)
            }) else {
                wanted.truncate();
                return (wanted.room() < query.limit).then(|| wanted.finish());
            };
            cached.add_to(&mut wanted);
            match &cached.page.next {
                Some(last) if last.starts_with(&query.prefix) && !wanted.is_complete() => {
                    position = last.as_bytes();
                }
                _ => return Some(wanted.finish()),
            }
        }
    }

    /// Returns whether the pages that are at most `max_age` old have no object called `name`.
    ///
    /// A name that they know only as a directory counts as absent, because loaders check that
    /// before they list it.
    pub fn lacks(&self, name: &str, max_age: Duration, now: Instant) -> bool {
        let first = |prefix: String| {
            let query = ListQuery {
                prefix,
                delimiter: "/".into(),
                after: Vec::new(),
                limit: 1,
            };
            self.page(&query, max_age, now)
        };
        match first(name.to_owned()) {
            Some(page) => page.objects.iter().all(|it| it.key != name),
            None => first(format!("{name}/")).is_some_and(|it| it != ObjectPage::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, prelude::*, test_runner::RngSeed};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn query(prefix: &str, delimiter: &str, after: &str, limit: usize) -> ListQuery {
        ListQuery {
            prefix: prefix.into(),
            delimiter: delimiter.into(),
            after: after.into(),
            limit,
        }
    }

    /// Lists `names` as an origin would.
    fn list(names: &BTreeSet<String>, query: &ListQuery) -> ObjectPage {
        let mut page = PageBuilder::new(query.clone());
        for name in names {
            page.add(ListedObject {
                key: name.clone(),
                size: 1,
                etag: None,
                last_modified: None,
                storage_class: None,
            });
        }
        page.finish()
    }

    /// Stores up to `pages` pages of a listing.
    fn remember(
        cache: &mut ListingCache,
        names: &BTreeSet<String>,
        mut query: ListQuery,
        pages: usize,
    ) {
        for _ in 0..pages {
            let (ticket, page) = (cache.begin(&query.prefix), list(names, &query));
            let next = page.next.clone();
            cache.insert(ticket, query.clone(), page, Instant::now());
            let Some(next) = next else { break };
            query.after = next.into();
        }
    }

    fn listed(page: &ObjectPage) -> Vec<&String> {
        let keys = page.objects.iter().map(|it| &it.key);
        Vec::from_iter(BTreeSet::from_iter(keys.chain(&page.prefixes)))
    }

    fn model() -> BTreeSet<String> {
        ["m/a", "m/b", "m/sub/c", "other"].map(String::from).into()
    }

    #[test]
    fn other_parameters_are_answered_only_where_a_listing_was_complete() {
        let (names, mut cache) = (model(), ListingCache::default());
        remember(&mut cache, &names, query("m/", "/", "", 2), 9);
        let now = Instant::now();
        for known in [query("m/", "/", "", 9), query("m/b", "", "", 9)] {
            assert_eq!(cache.page(&known, HOUR, now), Some(list(&names, &known)));
            assert_eq!(cache.page(&known, HOUR, now + 2 * HOUR), None);
        }
        for unknown in [query("", "/", "", 9), query("m/sub/", "/", "", 9)] {
            assert_eq!(cache.page(&unknown, HOUR, now), None);
        }
        let lacks = |name| cache.lacks(name, HOUR, now);
        assert!(lacks("m/absent") && lacks("m/sub") && lacks("m") && lacks("m/"));
        assert!(!lacks("m/a") && !lacks("m/sub/absent") && !lacks("absent"));
    }

    #[test]
    fn listing_that_overlaps_a_write_is_not_stored() {
        let (all, mut cache) = (query("m/", "", "", 9), ListingCache::default());
        for (written, is_stored) in [("m/new", false), ("other", true)] {
            let ticket = cache.begin("m/");
            cache.invalidate(written.as_bytes());
            cache.insert(ticket, all.clone(), list(&model(), &all), Instant::now());
            assert_eq!(cache.page(&all, HOUR, Instant::now()).is_some(), is_stored);
        }
    }

    #[test]
    fn write_costs_only_the_listings_that_would_show_it() {
        let (names, mut cache) = (model(), ListingCache::default());
        remember(&mut cache, &names, query("", "", "", 9), 1);
        cache.invalidate(b"logs/run");
        for (prefix, is_known) in [("m/", true), ("logs/", false), ("", false)] {
            let page = cache.page(&query(prefix, "/", "", 9), HOUR, Instant::now());
            assert_eq!(page.is_some(), is_known, "{prefix}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let (names, mut cache) = (model(), ListingCache::default());
        for (count, length) in [(MAX_PAGES + 10, 1), (40, 1 << 20)] {
            for number in 0..count {
                let prefix = format!("{number}{}", "x".repeat(length));
                remember(&mut cache, &names, query(&prefix, "", "", 9), 1);
                cache.begin("abandoned");
            }
            assert!(cache.pages.len().max(cache.pending.len()) <= MAX_PAGES);
            assert!((1..=MAX_BYTES).contains(&cache.bytes));
            assert_eq!(
                cache.bytes,
                cache.pages.values().map(|it| it.bytes).sum::<usize>()
            );
        }
    }

    /// Compiles `pattern` once. As a strategy of its own, it would be compiled for each value.
    fn matching(pattern: &str) -> impl Strategy<Value = String> + use<> {
        proptest::string::string_regex(pattern).unwrap()
    }

    fn queries() -> impl Strategy<Value = ListQuery> {
        let [prefix, delimiter, after] = ["[ab/]{0,2}", "(/|b|a/)?", "([ab/]{1,3})?"].map(matching);
        (prefix, delimiter, after, 1..5_usize)
            .prop_map(|(prefix, delimiter, after, limit)| query(&prefix, &delimiter, &after, limit))
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4_000,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn stored_listing_answers_until_a_write_changes_it(
            mut names in collection::btree_set(matching("[ab/]{1,4}"), 0..14),
            page_size in 1..5_usize,
            written in matching("[ab/]{1,4}"),
            asked in queries(),
        ) {
            let mut cache = ListingCache::default();
            remember(&mut cache, &names, query("", "", "", page_size), usize::MAX);
            if !written.starts_with(&asked.prefix) {
                cache.invalidate(written.as_bytes());
                names.insert(written);
            }
            prop_assert_eq!(cache.page(&asked, HOUR, Instant::now()), Some(list(&names, &asked)));
        }

        #[test]
        fn answer_is_a_start_of_the_origins(
            mut names in collection::btree_set(matching("[ab/]{1,4}"), 0..14),
            earlier in collection::vec((queries(), 1..6_usize), 1..8),
            written in matching("[ab/]{1,4}"),
            asked in collection::vec(queries(), 8),
        ) {
            let mut cache = ListingCache::default();
            for (query, pages) in earlier {
                remember(&mut cache, &names, query.clone(), pages);
                prop_assert!(cache.page(&query, HOUR, Instant::now()).is_some(), "{query:?}");
            }
            cache.invalidate(written.as_bytes());
            if !names.remove(&written) {
                names.insert(written);
            }
            for query in asked {
                let Some(page) = cache.page(&query, HOUR, Instant::now()) else { continue };
                let all = list(&names, &ListQuery { limit: usize::MAX, ..query.clone() });
                let (found, all) = (listed(&page), listed(&all));
                prop_assert!(all.starts_with(&found), "{query:?}: {found:?}, not {all:?}");
                match &page.next {
                    Some(next) => prop_assert_eq!(found.last(), Some(&next)),
                    None => prop_assert_eq!(found, all, "{:?}", query),
                }
            }
        }
    }
}
