//! A user: what authenticates it, and what it may do.
//!
//! ```text
//! on  off                                      whether it may authenticate
//! >password  <password  #hash  !hash           adds or removes a password, or its SHA-256
//! nopass  resetpass                            any password will do, or none
//! (~app:* +@read)  clearselectors              another selector beside the first one
//! sanitize-payload  skip-sanitize-payload      kept, and without effect: RESTORE checks every payload
//! prefix=acme:  quota=10gb                     whose [tenant](super::tenancy) it is
//! reset                                        as a new user
//! ```
//!
//! Any other rule is one of the first [`Selector`]. A user may do what one of its selectors allows.

use std::fmt;

use bytes::Bytes;

use super::{
    demand::Demand,
    password_hash::PasswordHash,
    rule_error::RuleError,
    selector::{Denied, Selector},
    tenancy::Tenancy,
};

/// A user. A new one is off, and may do nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    is_on: bool,
    /// Whether any password will do.
    is_open: bool,
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    tenancy: Tenancy,
    selector: Selector,
    others: Vec<Selector>,
}

/// A rule that cannot be applied, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BadRules {
    /// The parenthesis that this argument opens is not closed.
    Unclosed(Bytes),
    Rule(Bytes, RuleError),
}

impl User {
    /// One who may do everything, with any password.
    pub(crate) fn unlimited() -> Self {
        let rules: [&[u8]; 5] = [b"on", b"nopass", b"~*", b"&*", b"+@all"];
        let mut user = Self::default();
        let applied = rules.into_iter().try_for_each(|rule| user.apply(rule));
        applied.expect("these are rules");
        user
    }

    /// The same user after changes: all rules are applied, or none.
    ///
    /// # Errors
    ///
    /// The first rule that cannot be applied.
    pub(crate) fn with(&self, rules: &[Bytes]) -> Result<Self, BadRules> {
        let mut user = self.clone();
        for rule in joined(rules)? {
            if let Err(error) = user.apply(&rule) {
                return Err(BadRules::Rule(rule, error));
            }
        }
        if let Tenancy {
            prefix,
            quota: Some(bytes),
        } = &user.tenancy
            && prefix.is_empty()
        {
            let rule = format!("quota={bytes}").into();
            return Err(BadRules::Rule(rule, RuleError::QuotaAlone));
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
            (b"nopass", _) => self.set_open(true),
            (b"resetpass", _) => self.set_open(false),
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

    fn set_open(&mut self, is_open: bool) {
        self.is_open = is_open;
        self.passwords.clear();
    }

    fn add_password(&mut self, password: PasswordHash) {
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
        self.is_open = false;
    }

    fn remove_password(&mut self, password: &PasswordHash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|it| it == password);
        self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// The same user, whose only password is this one.
    pub(crate) fn with_password(mut self, password: &[u8]) -> Self {
        self.set_open(false);
        self.add_password(PasswordHash::of(password));
        self
    }

    /// Whether it may authenticate.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether it authenticates without a password.
    pub(crate) fn needs_no_password(&self) -> bool {
        self.is_on && self.is_open
    }

    /// Whether any password will do, if it is on.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether it may authenticate with this password; in constant time.
    pub(super) fn authenticates(&self, given: &PasswordHash) -> bool {
        // Each is compared whatever the others were, so that the time tells nothing.
        let fits = self.passwords.iter();
        let fits = fits.fold(false, |any, password| any | (password == given));
        self.is_on && (self.is_open || fits)
    }

    /// Whose tenant it is.
    pub(crate) fn tenancy(&self) -> &Tenancy {
        &self.tenancy
    }

    /// Whether everything is allowed, and will be.
    pub(crate) fn may_do_everything(&self) -> bool {
        self.tenancy.prefix.is_empty() && self.selectors().any(Selector::allows_everything)
    }

    /// Whether a command may be run.
    ///
    /// # Errors
    ///
    /// What comes nearest to being allowed.
    pub(crate) fn may(&self, demand: &Demand<'_>) -> Result<(), Denied> {
        let mut denied = Denied::Command;
        // Whatever its selectors allow, what others have is not for a tenant.
        if !self.tenancy.prefix.is_empty() && demand.reaches_others() {
            return Err(denied);
        }
        for selector in self.selectors() {
            match selector.may(demand) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.selector).chain(&self.others)
    }

    /// What the proxy lists of the user besides its passwords and selectors.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let sanitizing = if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        };
        let switch = if self.is_on { "on" } else { "off" };
        let open = self.is_open.then_some("nopass");
        [Some(switch), open, Some(sanitizing)].into_iter().flatten()
    }

    /// The digits of the hashes of its passwords.
    pub(crate) fn passwords(&self) -> impl Iterator<Item = String> {
        self.passwords.iter().map(PasswordHash::digits)
    }

    /// The selector that rules outside of parentheses change.
    pub(crate) fn first_selector(&self) -> &Selector {
        &self.selector
    }

    /// The selectors in parentheses.
    pub(crate) fn other_selectors(&self) -> &[Selector] {
        &self.others
    }

    /// The rules that make such a user.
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

impl BadRules {
    /// What is wrong, for a log: a rule that may be a password is not repeated.
    pub(crate) fn without_secrets(&self) -> String {
        match self {
            Self::Rule(rule, error @ RuleError::Unknown) => {
                format!("{}: {error}", rule.escape_ascii())
            }
            Self::Rule(_, error) => error.to_string(),
            Self::Unclosed(_) => "a parenthesis is not closed".to_owned(),
        }
    }
}

/// The same rules, of which a selector is one, whatever spaces it has.
fn joined(rules: &[Bytes]) -> Result<Vec<Bytes>, BadRules> {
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
                .ok_or_else(|| BadRules::Unclosed(rule.clone()))?;
            selector.push(b' ');
            selector.extend_from_slice(next);
        }
        joined.push(selector.into());
    }
    Ok(joined)
}

impl fmt::Display for BadRules {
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
