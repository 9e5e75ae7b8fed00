//! Keeps a writer from using the cache's rights at an origin to copy objects that it may not read.

use bytes::Bytes;
use infinicache_wire::{
    Attributes,
    copied_from::{COPIED_FROM, CopiedRange},
};

use crate::acl::accounts::Account;

/// Removes the sources from a write's `attributes` unless `account` may read all of them. The flush
/// then uploads the bytes that were written.
pub(super) fn remove_unreadable(account: &Account, attributes: &mut Option<Attributes>) {
    let is_readable = |copied: CopiedRange| {
        // The flush takes the key as it is, without the user's prefix.
        account.prefix().is_empty()
            && account
                .check(&[Bytes::from_static(b"IC.LOCATE"), copied.key.into()])
                .is_ok()
    };
    if let Some(all) = attributes
        && !CopiedRange::decode(Some(all)).into_iter().all(is_readable)
    {
        *attributes = Attributes::new(all.iter().filter(|(name, _)| *name != COPIED_FROM)).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::accounts::Accounts;

    #[test]
    fn only_readable_sources_are_kept() {
        let accounts = Accounts::new(Default::default());
        let rules = ["on", "nopass", "+@all", "~ckpt/own/*", "%W~ckpt/*"].map(Bytes::from);
        assert!(accounts.set_user(b"job", &rules).is_ok());
        let account = accounts.enabled_account(b"job").unwrap();
        for (key, kept) in [("ckpt/own/a", 1), ("ckpt/secret", 0)] {
            let copied = CopiedRange {
                range: 0..1,
                skip: 0,
                key: key.into(),
                version: Default::default(),
                etag: String::new(),
            };
            let mut attributes = Attributes::new([
                ("etag", "1"),
                (COPIED_FROM, &CopiedRange::encode(&[copied])),
            ])
            .ok();
            remove_unreadable(&account, &mut attributes);
            assert_eq!(
                CopiedRange::decode(attributes.as_ref()).len(),
                kept,
                "{key}"
            );
            assert_eq!(attributes.unwrap().get("etag"), Some("1"));
        }
    }
}
