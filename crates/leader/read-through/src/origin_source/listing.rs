//! Lists an origin, and falls back on earlier listings if its policy has `stale-if-error` or they are pinned.

use std::{pin::pin, time::Duration};

use infinicache_host::{clock, task};
use infinicache_origin::{ListQuery, ListedObject, ObjectPage};
use infinicache_pages::PageError;

use super::OriginSource;

/// A page of a listing.
pub(crate) enum Listed {
    /// The origin has just sent it.
    Current(ObjectPage),
    /// It is made of earlier listings, because the origin is unavailable.
    Stale(ObjectPage),
}

impl OriginSource {
    /// See [`infinicache_origin::Origin::list_objects`].
    pub async fn list(&self, prefix: &[u8]) -> Result<Option<Vec<ListedObject>>, PageError> {
        // Always, because a new pin is listed before it takes effect.
        let remembered = str::from_utf8(prefix).ok();
        let ticket = remembered.map(|it| self.state.listings.lock().begin(it));
        let objects = self.state.origin.list_objects(prefix).await;
        let objects = objects.map_err(|error| self.failed(error))?;
        if let (Some(prefix), Some(ticket), Some(objects)) = (remembered, ticket, &objects) {
            let mut page = ObjectPage {
                objects: objects.clone(),
                ..ObjectPage::default()
            };
            page.objects.sort_by(|a, b| a.key.cmp(&b.key));
            (self.state.listings.lock()).insert(ticket, everything(prefix), page, clock::now());
        }
        Ok(objects)
    }

    /// Returns one page of an origin that has a listing.
    ///
    /// If the prefix `is_pinned`, an outage gets the last listing that came in one piece, provided that each object
    /// with the prefix `is_cached` as it was listed. Otherwise a reader would get parts of two versions of a model.
    pub(crate) async fn list_page(
        &self,
        query: &ListQuery,
        is_pinned: bool,
        is_cached: impl Fn(&ListedObject) -> bool,
    ) -> Result<Listed, PageError> {
        let max_age = match self.state.stale_if_error {
            _ if is_pinned => Duration::MAX,
            Duration::ZERO => return self.fetch_page(query).await.map(Listed::Current),
            allowed => allowed.saturating_add(self.state.ttl),
        };
        let stale = || {
            let listings = self.state.listings.lock();
            let page = |query| listings.page(query, max_age, clock::now());
            let all = everything(&query.prefix);
            let is_usable = !is_pinned || page(&all)?.objects.iter().all(&is_cached);
            page(query).filter(|_| is_usable).map(Listed::Stale)
        };
        let Some(pending) = self.begin_lookup() else {
            return stale().ok_or_else(super::too_many_requests);
        };
        // A listing that is too slow for this client still serves the next one.
        let (source, owned) = (self.clone(), query.clone());
        let mut listing = pin!(task::spawn(async move {
            let _pending = pending;
            let ticket = source.state.listings.lock().begin(&owned.prefix);
            let page = source.fetch_page(&owned).await?;
            let is_whole =
                owned.after.is_empty() && page.prefixes.is_empty() && page.next.is_none();
            let mut listings = source.state.listings.lock();
            // Repetitions of its parts would displace the listing of the pin.
            let is_new = || listings.page(&owned, max_age, clock::now()).as_ref() != Some(&page);
            if !is_pinned || is_whole && is_new() {
                listings.insert(ticket, owned, page.clone(), clock::now());
            }
            Ok(page)
        }));
        let result = match self.unless_down(clock::now(), &mut listing).await {
            Some(result) => result,
            None => match stale() {
                Some(stale) => return Ok(stale),
                None => listing.await,
            },
        };
        match result.unwrap_or_else(|error| Err(PageError::Unavailable(error.to_string()))) {
            Err(error @ PageError::Unavailable(_)) => stale().ok_or(error),
            result => result.map(Listed::Current),
        }
    }

    async fn fetch_page(&self, query: &ListQuery) -> Result<ObjectPage, PageError> {
        let page = self.state.origin.list_page(query).await;
        Ok(page.map_err(|it| self.failed(it))?.unwrap_or_default())
    }

    /// Returns whether listings that have been stale for at most `allowed` have no object called `name`.
    pub(crate) fn was_absent(&self, name: &[u8], allowed: Duration) -> bool {
        let max_age = allowed.saturating_add(self.state.ttl);
        let listings = self.state.listings.lock();
        str::from_utf8(name).is_ok_and(|name| listings.lacks(name, max_age, clock::now()))
    }

    /// Drops the earlier listings that a write or a delete of the object `name` makes wrong.
    pub(crate) fn invalidate_listings(&self, name: &[u8]) {
        self.state.listings.lock().invalidate(name);
    }
}

/// Returns the query for all objects with `prefix`, in one page.
fn everything(prefix: &str) -> ListQuery {
    ListQuery {
        prefix: prefix.to_owned(),
        limit: usize::MAX,
        ..ListQuery::default()
    }
}
