//! Tenants: users who can access only their own keys and channels.
//!
//! A tenant's names are stored under a prefix that the tenant does not see. No tenant's prefix
//! starts with another's, so a name belongs to at most one tenant:
//!
//! ```text
//! tenant `acme:` sees    key        news
//! other users see        acme:key   acme:news
//! ```

use std::{
    borrow::{Borrow, Cow},
    collections::BTreeMap,
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;

/// The prefix of a tenant's keys and channels. Empty for users who are not tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Prefix(Bytes);

impl Prefix {
    /// The maximum length in bytes.
    pub const MAX_LEN: usize = 128;

    /// Creates a prefix. Returns `None` if `text` is too long, is not printable ASCII without
    /// spaces, or contains characters that are special in glob patterns or configuration lines.
    pub fn new(text: &[u8]) -> Option<Self> {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !br#"*?[]\^,="'"#.contains(byte);
        let is_prefix = text.len() <= Self::MAX_LEN && text.iter().all(is_plain);
        is_prefix.then(|| Self(Bytes::copy_from_slice(text)))
    }

    /// Returns whether this is the empty prefix, which matches every name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the prefix as a string.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }

    /// Returns `name` with the prefix prepended.
    pub fn encode<'a>(&self, name: &'a [u8]) -> Cow<'a, [u8]> {
        if self.is_empty() {
            return name.into();
        }
        [&self.0[..], name].concat().into()
    }

    /// Returns `name` with the prefix prepended as `Bytes`, without copying if the prefix is empty.
    pub fn encode_owned(&self, name: &Bytes) -> Bytes {
        match self.encode(name) {
            Cow::Borrowed(_) => name.clone(),
            Cow::Owned(full) => full.into(),
        }
    }

    /// Returns `full` without the prefix, or `None` if it does not start with the prefix.
    pub fn strip<'a>(&self, full: &'a [u8]) -> Option<&'a [u8]> {
        full.strip_prefix(&self.0[..])
    }

    /// Returns whether one of the prefixes starts with the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }
}

impl Borrow<[u8]> for Prefix {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// A map from prefixes to values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerTenant<T> {
    by_prefix: BTreeMap<Prefix, T>,
}

impl<T> Default for PerTenant<T> {
    fn default() -> Self {
        Self {
            by_prefix: BTreeMap::new(),
        }
    }
}

impl<T> FromIterator<(Prefix, T)> for PerTenant<T> {
    fn from_iter<I: IntoIterator<Item = (Prefix, T)>>(all: I) -> Self {
        let by_prefix = all.into_iter().collect();
        Self { by_prefix }
    }
}

impl<T> PerTenant<T> {
    /// Returns whether no prefix has a value.
    pub fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// Returns the entries in prefix order.
    pub fn iter(&self) -> impl Iterator<Item = (&Prefix, &T)> {
        self.by_prefix.iter()
    }

    /// Returns each tenant's prefix and value.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Prefix, &mut T)> {
        self.by_prefix.iter_mut()
    }

    /// Returns the value of exactly `prefix`.
    pub fn get(&self, prefix: &Prefix) -> Option<&T> {
        self.by_prefix.get(prefix)
    }

    /// Removes and returns the value of exactly `prefix`.
    pub fn remove(&mut self, prefix: &Prefix) -> Option<T> {
        self.by_prefix.remove(prefix)
    }

    /// Returns the entry of the tenant that owns a prefixed name.
    pub fn owner_of(&self, full: &[u8]) -> Option<(&Prefix, &T)> {
        // Tenant prefixes do not overlap, so no other prefix sorts between a name and its own.
        let last = self
            .by_prefix
            .range::<[u8], _>((Unbounded, Included(full)))
            .next_back();
        last.filter(|(prefix, _)| prefix.strip(full).is_some())
    }

    /// Returns all entries whose prefix matches a name, longest first. Unlike tenant prefixes,
    /// policy prefixes can be nested.
    pub fn matching(&self, mut full: &[u8]) -> impl Iterator<Item = (&Prefix, &T)> {
        std::iter::from_fn(move || {
            while !full.is_empty() {
                let last = self
                    .by_prefix
                    .range::<[u8], _>((Unbounded, Included(full)))
                    .next_back()?;
                let common = full
                    .iter()
                    .zip(&last.0.0)
                    .take_while(|(one, other)| one == other)
                    .count();
                if common == last.0.len() {
                    full = &full[..common.saturating_sub(1)];
                    return Some(last);
                }
                full = &full[..common];
            }
            None
        })
    }

    /// Calls `change` on every entry whose prefix matches a name.
    pub fn update_matching(&mut self, mut full: &[u8], mut change: impl FnMut(&mut T)) {
        loop {
            let Some(length) = self.matching(full).next().map(|it| it.0.len()) else {
                return;
            };
            self.by_prefix
                .get_mut(&full[..length])
                .into_iter()
                .for_each(&mut change);
            full = &full[..length.saturating_sub(1)];
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn prefix(text: &str) -> Prefix {
        Prefix::new(text.as_bytes()).unwrap()
    }

    #[test]
    fn prefix_must_be_plain_text() {
        for text in [
            "a b",
            "a*",
            "a=b,",
            "[a]",
            "a\n",
            "\0",
            "ä",
            &"a".repeat(129),
        ] {
            assert_eq!(Prefix::new(text.as_bytes()), None, "{text:?}");
        }
        let (name, full) = (Bytes::from("key"), Bytes::from("acme:key"));
        assert_eq!(prefix("acme:").encode_owned(&name), full);
        assert_eq!(prefix("acme:").strip(&full), Some(&name[..]));
        assert_eq!(prefix("acme2:").strip(&full), None);
        assert_eq!(prefix("").strip(&full), Some(&full[..]));
    }

    proptest! {
        #[test]
        fn name_belongs_to_tenant_with_matching_prefix(
            prefixes in prop::collection::btree_set("[ab:]{1,4}", 0..8),
            name in "[ab:]{0,6}",
        ) {
            let mut disjoint: Vec<Prefix> = Vec::new();
            for one in prefixes.iter().map(|it| prefix(it)) {
                if !disjoint.iter().any(|other| other.overlaps(&one)) {
                    disjoint.push(one);
                }
            }
            let expected = disjoint.iter().find(|it| name.starts_with(it.as_str())).cloned();
            let tenants: PerTenant<()> = disjoint.into_iter().map(|it| (it, ())).collect();
            prop_assert_eq!(tenants.matching(name.as_bytes()).count(), expected.iter().count());
            let owner = tenants.owner_of(name.as_bytes()).map(|(prefix, ())| prefix.clone());
            prop_assert_eq!(owner, expected);
        }
    }

    #[test]
    fn name_matches_all_nested_prefixes() {
        let prefixes = ["a", "aa", "ab", "aba", "abc", "abcd", "b"];
        let mut all: PerTenant<u8> = prefixes
            .iter()
            .map(|it| (Prefix::new(it.as_bytes()).unwrap(), 0))
            .collect();
        for name in ["abc", "abz", "", "c"] {
            all.update_matching(name.as_bytes(), |count| *count += 1);
        }
        assert!(all.iter().map(|it| *it.1).eq([2, 0, 2, 0, 1, 0, 0]));
    }
}
