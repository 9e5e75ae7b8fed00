//! Pages of a listing, with the semantics of S3.

pub(crate) mod cache;

/// The maximum number of objects and common prefixes in a page.
pub(crate) const MAX_PAGE: usize = 1000;

/// The maximum number of objects in a listing that is not read page by page.
pub(crate) const MAX_OBJECTS: usize = 100_000;

/// A request for one page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListQuery {
    /// The start of all keys.
    pub prefix: String,
    /// The text that ends a common prefix, or an empty one for none.
    pub delimiter: String,
    /// Only keys and common prefixes after this one in byte order are listed.
    pub after: Vec<u8>,
    /// The maximum number of objects and common prefixes. An origin returns at most 1000.
    pub limit: usize,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// The key.
    pub key: String,
    /// The length in bytes.
    pub size: u64,
    /// The ETag with its quotes, as a read of the object reports it.
    pub etag: Option<String>,
    /// The time of the last change, in Unix seconds.
    pub last_modified: Option<u64>,
    /// The storage class in S3, unless it is `STANDARD`.
    pub storage_class: Option<String>,
}

/// A page of a listing, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectPage {
    /// The objects.
    pub objects: Vec<ListedObject>,
    /// The common prefixes, each with its delimiter.
    pub prefixes: Vec<String>,
    /// The `after` of the next page, or `None` at the end.
    pub next: Option<String>,
}

/// An unfinished multipart upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedUpload {
    /// The key.
    pub key: String,
    /// The origin's ID for the upload.
    pub upload_id: String,
    /// The time of its start, in Unix seconds.
    pub initiated: Option<u64>,
    /// The storage class, unless it is `STANDARD`.
    pub storage_class: Option<String>,
}

/// A page of a listing of multipart uploads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UploadPage {
    /// The uploads.
    pub uploads: Vec<ListedUpload>,
    /// The common prefixes, each with its delimiter.
    pub prefixes: Vec<String>,
    /// The key marker and upload ID marker of the next page, or `None` at the end.
    pub next: Option<(String, String)>,
}

/// Builds a page from names that are added in ascending order.
pub(crate) struct PageBuilder {
    /// Its `after` is the last name or common prefix so far.
    query: ListQuery,
    page: ObjectPage,
}

impl PageBuilder {
    pub(crate) fn new(query: ListQuery) -> Self {
        let page = ObjectPage::default();
        Self { query, page }
    }

    pub(crate) fn query(&self) -> &ListQuery {
        &self.query
    }

    /// Returns how many more objects and common prefixes fit.
    pub(crate) fn room(&self) -> usize {
        self.query.limit - self.page.objects.len() - self.page.prefixes.len()
    }

    /// Returns whether the page is known to have a next one, so that nothing more can be added.
    pub(crate) fn is_complete(&self) -> bool {
        self.page.next.is_some()
    }

    /// Returns the common prefix that stands for `name`.
    pub(crate) fn common_prefix<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (prefix, delimiter) = (&self.query.prefix, &self.query.delimiter);
        let rest = name.strip_prefix(prefix).filter(|_| !delimiter.is_empty());
        Some(&name[..prefix.len() + rest?.find(delimiter)? + delimiter.len()])
    }

    /// Returns whether an object called `name` would add to the listing.
    pub(crate) fn wants(&self, name: &str) -> bool {
        let listed = self.common_prefix(name).unwrap_or(name);
        name.starts_with(&self.query.prefix) && listed.as_bytes() > &self.query.after[..]
    }

    /// Returns whether any name that starts with `start` could add to the listing.
    pub(crate) fn wants_below(&self, start: &str) -> bool {
        let ListQuery { prefix, after, .. } = &self.query;
        if self.common_prefix(start).is_some() {
            return self.wants(start);
        }
        (start.starts_with(prefix) || prefix.starts_with(start))
            && (start.as_bytes() > &after[..] || after.starts_with(start.as_bytes()))
    }

    /// Adds an object or its common prefix, unless that is not wanted.
    pub(crate) fn add(&mut self, object: ListedObject) {
        if self.common_prefix(&object.key).is_some() {
            self.add_prefix(&object.key);
        } else if self.advance(&object.key) {
            self.page.objects.push(object);
        }
    }

    /// Adds the common prefix of `name`, unless it has none or that is not wanted.
    pub(crate) fn add_prefix(&mut self, name: &str) {
        if let Some(prefix) = self.common_prefix(name)
            && self.advance(prefix)
        {
            self.page.prefixes.push(prefix.to_owned());
        }
    }

    /// Moves the position to `listed` if that is wanted and fits, and returns whether it did.
    fn advance(&mut self, listed: &str) -> bool {
        if !self.wants(listed) {
            return false;
        } else if self.room() == 0 {
            self.truncate();
            return false;
        }
        self.query.after = listed.into();
        true
    }

    /// Records that more may follow the names so far.
    pub(crate) fn truncate(&mut self) {
        self.page.next = Some(String::from_utf8_lossy(&self.query.after).into_owned());
    }

    pub(crate) fn finish(self) -> ObjectPage {
        self.page
    }
}
