//! Lists an origin, and falls back on earlier listings if its policy has `stale-if-error`.

use std::pin::pin;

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
        let remembered = str::from_utf8(prefix).ok();
        let remembered = remembered.filter(|_| !self.0.stale_if_error.is_zero());
        let ticket = remembered.map(|it| self.0.listings.lock().begin(it));
        let objects = self.0.origin.list_objects(prefix).await;
        let objects = objects.map_err(|error| self.failed(error))?;
        if let (Some(prefix), Some(ticket), Some(objects)) = (remembered, ticket, &objects) {
            let query = ListQuery {
                prefix: prefix.to_owned(),
                ..ListQuery::default()
            };
            let mut page = ObjectPage {
                objects: objects.clone(),
                ..ObjectPage::default()
            };
            page.objects.sort_by(|a, b| a.key.cmp(&b.key));
            (self.0.listings.lock()).insert(ticket, query, page, clock::now());
        }
        Ok(objects)
    }

    /// Returns one page of an origin that has a listing.
    pub(crate) async fn list_page(&self, query: &ListQuery) -> Result<Listed, PageError> {
        if self.0.stale_if_error.is_zero() {
            return self.fetch_page(query).await.map(Listed::Current);
        }
        let stale = || {
            let listings = self.0.listings.lock();
            let page = listings.page(query, self.0.max_listing_age, clock::now());
            page.map(Listed::Stale)
        };
        let Some(pending) = self.begin_lookup() else {
            return stale().ok_or_else(super::too_many_requests);
        };
        // A listing that is too slow for this client still serves the next one.
        let (source, owned) = (self.clone(), query.clone());
        let mut listing = pin!(task::spawn(async move {
            let _pending = pending;
            let ticket = source.0.listings.lock().begin(&owned.prefix);
            let page = source.fetch_page(&owned).await?;
            (source.0.listings.lock()).insert(ticket, owned, page.clone(), clock::now());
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
        let page = self.0.origin.list_page(query).await;
        Ok(page.map_err(|it| self.failed(it))?.unwrap_or_default())
    }

    /// Returns whether earlier listings show that the origin has no object called `name`.
    pub(crate) fn was_absent(&self, name: &[u8]) -> bool {
        let listings = self.0.listings.lock();
        str::from_utf8(name)
            .is_ok_and(|it| listings.lacks(it, self.0.max_listing_age, clock::now()))
    }

    /// Drops the earlier listings that a write or a delete of the object `name` makes wrong.
    pub(crate) fn invalidate_listings(&self, name: &[u8]) {
        self.0.listings.lock().invalidate(name);
    }
}
