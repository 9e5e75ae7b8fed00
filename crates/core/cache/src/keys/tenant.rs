//! Tenants: users who have some keys and channels for themselves, and can name no others.
//!
//! What a tenant names is behind its prefix, which it does not see. No prefix begins with another,
//! so a name is that of one tenant at most:
//!
//! ```text
//! the tenant `acme:` names    key        news
//! others see                  acme:key   acme:news
//! ```

use std::{
    borrow::{Borrow, Cow},
    collections::BTreeMap,
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;

/// What the names of a tenant begin with. Who is no tenant has an empty one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Prefix(Bytes);

impl Prefix {
    /// The longest.
    pub const LONGEST: usize = 128;

    /// A prefix that patterns take for what it is, and that a line of text can tell.
    pub fn new(text: &[u8]) -> Option<Self> {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !br#"*?[]\^,="'"#.contains(byte);
        let is_prefix = text.len() <= Self::LONGEST && text.iter().all(is_plain);
        is_prefix.then(|| Self(Bytes::copy_from_slice(text)))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }

    /// The name that others see.
    pub fn full<'a>(&self, name: &'a [u8]) -> Cow<'a, [u8]> {
        if self.is_empty() {
            return name.into();
        }
        [&self.0[..], name].concat().into()
    }

    /// The same, to be kept.
    pub fn kept(&self, name: &Bytes) -> Bytes {
        match self.full(name) {
            Cow::Borrowed(_) => name.clone(),
            Cow::Owned(full) => full.into(),
        }
    }

    /// The name that the tenant sees; `None` if it is not one of its own.
    pub fn own<'a>(&self, full: &'a [u8]) -> Option<&'a [u8]> {
        full.strip_prefix(&self.0[..])
    }

    /// Whether some names may begin with both.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }
}

impl Borrow<[u8]> for Prefix {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// Something of each tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerTenant<T>(BTreeMap<Prefix, T>);

impl<T> Default for PerTenant<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> FromIterator<(Prefix, T)> for PerTenant<T> {
    fn from_iter<I: IntoIterator<Item = (Prefix, T)>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

impl<T> PerTenant<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Prefix, &T)> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&Prefix, &mut T)> {
        self.0.iter_mut()
    }

    pub(crate) fn get(&self, prefix: &Prefix) -> Option<&T> {
        self.0.get(prefix)
    }

    pub(crate) fn remove(&mut self, prefix: &Prefix) -> Option<T> {
        self.0.remove(prefix)
    }

    /// The tenant whose name this is, as others see it.
    pub fn whose(&self, full: &[u8]) -> Option<(&Prefix, &T)> {
        // No prefix begins with another, so none is between a name and its own.
        let last = self
            .0
            .range::<[u8], _>((Unbounded, Included(full)))
            .next_back();
        last.filter(|(prefix, _)| prefix.own(full).is_some())
    }

    /// All whose prefixes a name begins with, the longest first: those of policies may lie within others.
    pub(crate) fn all_of(&self, mut full: &[u8]) -> impl Iterator<Item = (&Prefix, &T)> {
        std::iter::from_fn(move || {
            while !full.is_empty() {
                let last = self
                    .0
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

    /// Changes the same.
    pub(crate) fn change_all_of(&mut self, mut full: &[u8], mut change: impl FnMut(&mut T)) {
        loop {
            let Some(length) = self.all_of(full).next().map(|it| it.0.len()) else {
                return;
            };
            self.0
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
    fn a_prefix_is_plain_text() {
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
        assert_eq!(prefix("acme:").kept(&name), full);
        assert_eq!(prefix("acme:").own(&full), Some(&name[..]));
        assert_eq!(prefix("acme2:").own(&full), None);
        assert_eq!(prefix("").own(&full), Some(&full[..]));
    }

    proptest! {
        #[test]
        fn a_name_is_that_of_the_tenant_whose_prefix_it_begins_with(
            prefixes in prop::collection::btree_set("[ab:]{1,4}", 0..8),
            name in "[ab:]{0,6}",
        ) {
            let mut apart: Vec<Prefix> = Vec::new();
            for one in prefixes.iter().map(|it| prefix(it)) {
                if !apart.iter().any(|other| other.overlaps(&one)) {
                    apart.push(one);
                }
            }
            let expected = apart.iter().find(|it| name.starts_with(it.as_str())).cloned();
            let tenants: PerTenant<()> = apart.into_iter().map(|it| (it, ())).collect();
            prop_assert_eq!(tenants.all_of(name.as_bytes()).count(), expected.iter().count());
            let whose = tenants.whose(name.as_bytes()).map(|(prefix, ())| prefix.clone());
            prop_assert_eq!(whose, expected);
        }
    }

    #[test]
    fn a_name_counts_for_each_prefix_that_it_begins_with() {
        let prefixes = ["a", "aa", "ab", "aba", "abc", "abcd", "b"];
        let mut all: PerTenant<u8> = prefixes
            .iter()
            .map(|it| (Prefix::new(it.as_bytes()).unwrap(), 0))
            .collect();
        for name in ["abc", "abz", "", "c"] {
            all.change_all_of(name.as_bytes(), |count| *count += 1);
        }
        assert!(all.iter().map(|it| *it.1).eq([2, 0, 2, 0, 1, 0, 0]));
    }
}
