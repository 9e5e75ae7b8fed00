//! A user's credentials and permissions, and the rules that change them.
//!
//! ```text
//! on  off                                      enables or disables authentication
//! >password  <password  #hash  !hash           adds or removes a password, or its SHA-256
//! nopass  resetpass                            accepts any password, or none
//! (~app:* +@read)  clearselectors              adds a selector, or removes the added ones
//! sanitize-payload  skip-sanitize-payload      stored but ignored: RESTORE checks every payload
//! prefix=acme:  quota=10gb                     makes the user a tenant
//! reset                                        restores the state of a new user
//! ```
//!
//! Any other rule applies to the first [`Selector`]. A call is allowed if any selector allows it.
//! See [`tenancy`](super::tenancy) for tenants.

use std::fmt;

use bytes::Bytes;

use super::{
    demand::AccessRequest,
    password_hash::PasswordHash,
    rule_error::RuleError,
    selector::{Denied, Selector},
    tenancy::Tenancy,
};

/// An ACL user. A new user is disabled and has no permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    is_on: bool,
    /// True if any password is accepted.
    has_nopass: bool,
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    tenancy: Tenancy,
    selector: Selector,
    others: Vec<Selector>,
}

/// An invalid rule, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InvalidRules {
    /// This argument opens a parenthesis that is never closed.
    Unclosed(Bytes),
    Rule(Bytes, RuleError),
}

impl User {
    /// Returns a user that has all permissions and accepts any password.
    pub(crate) fn unlimited() -> Self {
        let rules: [&[u8]; 5] = [b"on", b"nopass", b"~*", b"&*", b"+@all"];
        let mut user = Self::default();
        let applied = rules.into_iter().try_for_each(|rule| user.apply(rule));
        applied.expect("the built-in rules are valid");
        user
    }

    /// Returns a copy of the user with all `rules` applied.
    ///
    /// # Errors
    ///
    /// Returns the first invalid rule.
    pub(crate) fn with(&self, rules: &[Bytes]) -> Result<Self, InvalidRules> {
        let mut user = self.clone();
        for rule in join_selectors(rules)? {
            if let Err(error) = user.apply(&rule) {
                return Err(InvalidRules::Rule(rule, error));
            }
        }
        if let Tenancy {
            prefix,
            quota: Some(bytes),
        } = &user.tenancy
            && prefix.is_empty()
        {
            let rule = format!("quota={bytes}").into();
            return Err(InvalidRules::Rule(rule, RuleError::QuotaWithoutPrefix));
        }
        Ok(user)
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"", _) => {}
            (b"on", _) => self.is_on = true,
            (b"off", _) => self.is_on = false,
            (b"skip-sanitize-payload", _) => self.skips_sanitizing = true,
            (b"sanitize-payload", _) => self.skips_sanitizing = false,
            (b"nopass", _) => self.reset_passwords(true),
            (b"resetpass", _) => self.reset_passwords(false),
            (_, [b'>', password @ ..]) => self.add_password(PasswordHash::of(password)),
            (_, [b'#', hash @ ..]) => self.add_password(PasswordHash::parse(hash)?),
            (_, [b'<', password @ ..]) => self.remove_password(&PasswordHash::of(password))?,
            (_, [b'!', hash @ ..]) => self.remove_password(&PasswordHash::parse(hash)?)?,
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::default();
                let rules = rules.split(u8::is_ascii_whitespace);
                let mut rules = rules.filter(|rule| !rule.is_empty());
                rules.try_for_each(|rule| selector.apply(rule))?;
                self.others.push(selector);
            }
            (b"clearselectors", _) => self.others.clear(),
            (b"reset", _) => *self = Self::default(),
            _ => match self.tenancy.apply(rule) {
                Some(applied) => applied?,
                None => self.selector.apply(rule)?,
            },
        }
        Ok(())
    }

    fn reset_passwords(&mut self, has_nopass: bool) {
        self.has_nopass = has_nopass;
        self.passwords.clear();
    }

    fn add_password(&mut self, password: PasswordHash) {
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
        self.has_nopass = false;
    }

    fn remove_password(&mut self, password: &PasswordHash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|it| it == password);
        self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// Returns the user with `password` as its only password.
    pub(crate) fn with_password(mut self, password: &[u8]) -> Self {
        self.reset_passwords(false);
        self.add_password(PasswordHash::of(password));
        self
    }

    /// Returns whether the user is enabled, which it must be to authenticate.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns whether the user is enabled and needs no password.
    pub(crate) fn needs_no_password(&self) -> bool {
        self.is_on && self.has_nopass
    }

    /// Returns whether the user has the `nopass` flag, even if it is disabled.
    pub(crate) fn has_nopass(&self) -> bool {
        self.has_nopass
    }

    /// Returns whether the user is enabled and accepts the password. Compares in constant time.
    pub(super) fn authenticates(&self, given: &PasswordHash) -> bool {
        // Compare every password, even after a match, so that timing reveals nothing.
        let matches = self.passwords.iter();
        let matches = matches.fold(false, |any, password| any | (password == given));
        self.is_on && (self.has_nopass || matches)
    }

    /// Returns the user's tenant prefix and quota.
    pub(crate) fn tenancy(&self) -> &Tenancy {
        &self.tenancy
    }

    /// Returns whether the user is not a tenant and has all permissions, including future commands.
    pub(crate) fn may_do_everything(&self) -> bool {
        self.tenancy.prefix.is_empty() && self.selectors().any(Selector::allows_everything)
    }

    /// Checks whether the user may run the call.
    ///
    /// # Errors
    ///
    /// Returns the most specific denial among the selectors.
    pub(crate) fn check(&self, demand: &AccessRequest<'_>) -> Result<(), Denied> {
        let mut denied = Denied::Command;
        // Tenants must not reach other tenants or the server, whatever their selectors allow.
        if !self.tenancy.prefix.is_empty() && demand.is_server_wide() {
            return Err(denied);
        }
        for selector in self.selectors() {
            match selector.check(demand) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.selector).chain(&self.others)
    }

    /// Returns the flags that `ACL GETUSER` lists.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let sanitizing = if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        };
        let switch = if self.is_on { "on" } else { "off" };
        let open = self.has_nopass.then_some("nopass");
        [Some(switch), open, Some(sanitizing)].into_iter().flatten()
    }

    /// Returns the password hashes in hexadecimal.
    pub(crate) fn passwords(&self) -> impl Iterator<Item = String> {
        self.passwords.iter().map(PasswordHash::to_hex)
    }

    /// Returns the selector that rules outside parentheses apply to.
    pub(crate) fn first_selector(&self) -> &Selector {
        &self.selector
    }

    /// Returns the selectors that were given in parentheses.
    pub(crate) fn other_selectors(&self) -> &[Selector] {
        &self.others
    }

    /// Returns the rules that recreate this user, separated by spaces.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let mut rules: Vec<Vec<u8>> = self.flags().map(Vec::from).collect();
        rules.extend(self.passwords().map(|it| format!("#{it}").into_bytes()));
        rules.extend(self.tenancy.describe());
        rules.push(self.selector.describe());
        let others = self.others.iter();
        rules.extend(others.map(|it| [b"(", &it.describe()[..], b")"].concat()));
        rules.join(&b' ')
    }
}

impl InvalidRules {
    /// Returns a message that is safe to log: it omits any rule that could be a password.
    pub(crate) fn without_secrets(&self) -> String {
        match self {
            Self::Rule(rule, error @ RuleError::Unknown) => {
                format!("{}: {error}", rule.escape_ascii())
            }
            Self::Rule(_, error) => error.to_string(),
            Self::Unclosed(_) => "unmatched opening parenthesis".to_owned(),
        }
    }
}

/// Joins the words of each parenthesized selector into one rule.
fn join_selectors(rules: &[Bytes]) -> Result<Vec<Bytes>, InvalidRules> {
    let mut joined = Vec::with_capacity(rules.len());
    let mut rest = rules.iter();
    while let Some(rule) = rest.next() {
        if !rule.starts_with(b"(") || rule.ends_with(b")") {
            joined.push(rule.clone());
            continue;
        }
        let mut selector = rule.to_vec();
        while !selector.ends_with(b")") {
            let next = rest
                .next()
                .ok_or_else(|| InvalidRules::Unclosed(rule.clone()))?;
            selector.push(b' ');
            selector.extend_from_slice(next);
        }
        joined.push(selector.into());
    }
    Ok(joined)
}

impl fmt::Display for InvalidRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unclosed(begin) => {
                let begin = String::from_utf8_lossy(begin);
                write!(
                    f,
                    "Unmatched parenthesis in acl selector starting at '{begin}'."
                )
            }
            Self::Rule(rule, error) => {
                let rule = String::from_utf8_lossy(rule);
                write!(f, "Error in ACL SETUSER modifier '{rule}': {error}")
            }
        }
    }
}
