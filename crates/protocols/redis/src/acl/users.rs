//! The set of all users, and its representation in Redis's ACL file format.
//!
//! ```text
//! user default on nopass sanitize-payload ~* &* +@all
//! user app on #5e88... resetchannels ~app:* -@all +@read
//! ```
//!
//! The user `default` always exists. Connections run as that user until they authenticate.

use std::collections::BTreeMap;

use bytes::Bytes;
use infinicache_cache::PerTenant;

use super::{rule_error::RuleError, selector::has_spaces, tenancy, user::User};

/// The name of the user that connections run as until they authenticate.
pub(crate) const DEFAULT: &[u8] = b"default";

/// All users, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Users(BTreeMap<Bytes, User>);

impl Default for Users {
    fn default() -> Self {
        Self([(DEFAULT.into(), User::unlimited())].into())
    }
}

impl Users {
    /// Parses an ACL file. If it does not define `default`, that user gets all permissions.
    ///
    /// # Errors
    ///
    /// Returns a message that lists every invalid line. It contains no password.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let (mut users, mut errors) = (BTreeMap::new(), Vec::new());
        for (index, line) in text.split(|&byte| byte == b'\n').enumerate() {
            match parse_line(line.trim_ascii()) {
                Ok(None) => {}
                Ok(Some((name, _))) if users.contains_key(&name) => {
                    let name = name.escape_ascii();
                    errors.push(format!(
                        "line {}: user '{name}' is defined twice",
                        index + 1
                    ));
                }
                Ok(Some((name, user))) => drop(users.insert(name, user)),
                Err(error) => errors.push(format!("line {}: {error}", index + 1)),
            }
        }
        if !errors.is_empty() {
            return Err(errors.join("; "));
        }
        users.entry(DEFAULT.into()).or_insert_with(User::unlimited);
        let users = Self(users);
        users.tenants().map_err(|error| error.to_string())?;
        Ok(users)
    }

    /// Groups the users into tenants, and returns each tenant's quota.
    ///
    /// # Errors
    ///
    /// If `default` has a prefix, prefixes overlap, or there are too many tenants.
    pub(crate) fn tenants(&self) -> Result<PerTenant<Option<u64>>, RuleError> {
        let of_default = self.0.get(DEFAULT).map(User::tenancy);
        if of_default.is_some_and(|it| !it.prefix.is_empty()) {
            return Err(RuleError::DefaultTenant);
        }
        tenancy::tenants(self.0.values().map(User::tenancy))
    }

    /// Returns one ACL file line for each user.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let users = self.0.iter();
        users.map(|(name, user)| [b"user ", &name[..], b" ", &user.describe()].concat())
    }
}

impl FromIterator<(Bytes, User)> for Users {
    fn from_iter<T: IntoIterator<Item = (Bytes, User)>>(users: T) -> Self {
        Self(users.into_iter().collect())
    }
}

impl IntoIterator for Users {
    type Item = (Bytes, User);
    type IntoIter = std::collections::btree_map::IntoIter<Bytes, User>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Returns whether `name` is a valid user name.
pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    !has_spaces(name)
}

fn parse_line(line: &[u8]) -> Result<Option<(Bytes, User)>, String> {
    let words = line.split(u8::is_ascii_whitespace);
    let words = words.filter(|word| !word.is_empty());
    let words: Vec<Bytes> = words.map(Bytes::copy_from_slice).collect();
    let (name, rules) = match &words[..] {
        [] => return Ok(None),
        [user, name, rules @ ..] if **user == *b"user" && is_valid_name(name) => (name, rules),
        _ => return Err("expected \"user NAME RULE...\"".to_owned()),
    };
    match User::default().with(rules) {
        Ok(user) => Ok(Some((name.clone(), user))),
        Err(bad) => Err(bad.without_secrets()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(users: &Users) -> Vec<u8> {
        users.lines().collect::<Vec<_>>().join(&b'\n')
    }

    #[test]
    fn file_round_trips() {
        let written = "user app on #5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8 \
            ~app:* %R~shared:* resetchannels &news -@all +@read -keys (~log:* resetchannels -@all +set)\n\
            \n  user default off nopass  \r\n";
        let users = Users::parse(written.as_bytes()).unwrap();
        let lines = text(&users);
        assert_eq!(
            String::from_utf8(lines.clone()).unwrap(),
            "user app on sanitize-payload \
             #5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8 ~app:* %R~shared:* \
             resetchannels &news -@all +@read -keys (~log:* resetchannels -@all +set)\n\
             user default off nopass sanitize-payload resetchannels -@all"
        );
        assert_eq!(Users::parse(&lines), Ok(users));
        assert_eq!(Users::parse(b""), Ok(Users::default()));
    }

    #[test]
    fn reports_each_invalid_line_without_passwords() {
        let wrong = "user a on >hunter2 ~* ~b\nuser a\n# none\nuser b +nosuch\nuser c (+get\n\
            user d !hunter2";
        let message = Users::parse(wrong.as_bytes()).unwrap_err();
        for (line, part) in [
            "line 1: Adding a pattern after",
            "line 3: expected",
            "line 4: +nosuch: Unknown command",
            "line 5: unmatched",
            "line 6: The password hash",
        ]
        .iter()
        .enumerate()
        {
            assert!(message.contains(part), "{line}: {message}");
        }
        assert!(!message.contains("hunter2"), "{message}");
        let twice = Users::parse(b"user a\nuser a").unwrap_err();
        assert_eq!(twice, "line 2: user 'a' is defined twice");
    }

    proptest! {
        #[test]
        fn any_valid_file_round_trips(
            text in "(user [ab] ([-+~&%()@|*<>#RW] ?|get|all|read|config|on|reset| ){0,12}\n){0,3}"
        ) {
            if let Ok(users) = Users::parse(text.as_bytes()) {
                prop_assert_eq!(Users::parse(&self::text(&users)), Ok(users));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(text in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Users::parse(&[b"user a ", &text[..]].concat());
        }
    }
}
