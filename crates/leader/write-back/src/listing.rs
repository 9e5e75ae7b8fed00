//! Merges the listing of an origin with the writes that it does not have yet.

use std::collections::BTreeMap;

use bytes::Bytes;
use infinicache_host::boxed;
use infinicache_objects::{Namespace, Objects};
use infinicache_pages::PageError;
use infinicache_wire::listing::{ListEntry, ListPage, ListRequest, MAX_LIMIT};

use crate::{
    backlog::{Backlog, VANISHED},
    write_back::WriteBack,
};

/// The unflushed objects by key. A deleted one is `None`.
type Changes = BTreeMap<Bytes, Option<ListEntry>>;

/// A listing in one namespace.
struct Merger<'a> {
    cache: &'a WriteBack,
    caller: &'a Objects,
    keys: &'a Namespace,
}

impl WriteBack {
    /// Like [`ReadThrough::list`](infinicache_read_through::ReadThrough::list), but as if all writes were flushed.
    #[boxed]
    pub async fn list(
        &self,
        caller: &Objects,
        keys: &Namespace,
        request: &ListRequest,
    ) -> Result<ListPage, PageError> {
        let merger = Merger {
            cache: self,
            caller,
            keys,
        };
        match self.shared.backlogs.of(&keys.encode(&request.prefix)) {
            Some(backlog) => merger.list_merged(&backlog, request).await,
            None => merger.list_flushed(request).await,
        }
    }
}

impl Merger<'_> {
    async fn list_flushed(&self, request: &ListRequest) -> Result<ListPage, PageError> {
        self.cache
            .shared
            .read_through
            .list(self.caller, self.keys, request)
            .await
    }

    /// Returns a page of the bucket that has `backlog`.
    async fn list_merged(
        &self,
        backlog: &Backlog,
        request: &ListRequest,
    ) -> Result<ListPage, PageError> {
        // First, so that an object that is flushed meanwhile is in at least one of the two.
        let changes = self.changes(backlog, request)?;
        let limit = request.limit.min(MAX_LIMIT);
        // A common prefix is `None`.
        let mut items = BTreeMap::<Bytes, Option<ListEntry>>::new();
        let mut rest = ListRequest {
            limit: limit
                + changes
                    .values()
                    .filter(|it| it.is_none() && limit > 0)
                    .count(),
            ..request.clone()
        };
        rest.limit = rest.limit.min(MAX_LIMIT);
        // Clients take an empty page for an empty directory.
        loop {
            let page = self.list_flushed(&rest).await?;
            let unchanged = page
                .entries
                .into_iter()
                .filter(|it| !changes.contains_key(&it.key));
            items.extend(unchanged.map(|it| (it.key.clone(), Some(self.as_written(it)))));
            for prefix in page.prefixes {
                if self.has_unchanged(&prefix, &changes).await? {
                    items.insert(prefix, None);
                }
            }
            rest.after = page.next;
            if rest.after.is_none() || !items.is_empty() {
                break;
            }
        }

        let mut page = ListPage {
            next: rest.after,
            ..ListPage::default()
        };
        for entry in changes.into_values().flatten() {
            let (name, item) = match request.common_prefix(&entry.key) {
                Some(prefix) => (Bytes::copy_from_slice(prefix), None),
                None => (entry.key.clone(), Some(entry)),
            };
            if request.after.as_ref() < Some(&name)
                && page.next.as_ref().is_none_or(|it| name <= *it)
            {
                items.insert(name, item);
            }
        }
        if items.len() > limit {
            page.next = items.keys().take(limit).next_back().cloned();
        }
        for (name, item) in items.into_iter().take(limit) {
            match item {
                Some(entry) => page.entries.push(entry),
                None => page.prefixes.push(name),
            }
        }
        Ok(page)
    }

    fn changes(&self, backlog: &Backlog, request: &ListRequest) -> Result<Changes, PageError> {
        let prefix = self.keys.encode(&request.prefix);
        let queue = backlog.queue();
        let mut changes = Changes::new();
        for entry in queue
            .latest_from(&prefix)
            .take_while(|it| it.key.owner.starts_with(&prefix))
            .filter_map(|latest| self.cache.visible_entry(&queue, latest))
        {
            let key = entry.key.owner.slice(prefix.len() - request.prefix.len()..);
            let listed = self.cache.entry_value(entry).map(|it| ListEntry {
                key: key.clone(),
                size: entry.key.size,
                version: entry.key.version,
                attributes: it.attributes().and_then(|it| it.summary()),
            });
            if listed.is_none() && !entry.is_absent() {
                return Err(PageError::Interrupted(VANISHED.into()));
            }
            changes.insert(key, listed);
        }
        Ok(changes)
    }

    /// Returns whether a common prefix of the origin remains after `changes`.
    async fn has_unchanged(&self, prefix: &Bytes, changes: &Changes) -> Result<bool, PageError> {
        let within = || {
            changes
                .range(prefix.clone()..)
                .take_while(|it| it.0.starts_with(prefix))
        };
        if within().next().is_none() || within().any(|it| it.1.is_some()) {
            return Ok(true);
        }
        let mut request = ListRequest {
            prefix: prefix.clone(),
            limit: MAX_LIMIT.min(within().count() + 1),
            ..ListRequest::default()
        };
        loop {
            let page = self.list_flushed(&request).await?;
            let remains = page.entries.iter().any(|it| !changes.contains_key(&it.key));
            if remains || page.next.is_none() {
                return Ok(remains);
            }
            request.after = page.next;
        }
    }

    fn as_written(&self, mut entry: ListEntry) -> ListEntry {
        let key = self.keys.encode_owned(&entry.key);
        entry.attributes = entry
            .attributes
            .map(|it| self.cache.shared.read_through.as_written(&key, it));
        entry
    }
}
