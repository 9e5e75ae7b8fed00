//! Selectors: sets of rules about commands, keys and channels that a call must satisfy together.
//!
//! ```text
//! +get  -@admin  +client|id  allcommands  nocommands     commands and categories
//! ~app:*  %R~shared:*  %W~log:*  allkeys  resetkeys      keys, optionally read-only or write-only
//! &news:*  allchannels  resetchannels                    channels
//! ```

use bytes::Bytes;

use super::{
    catalog::{self, COMMANDS, MAX_COMMANDS},
    category,
    demand::AccessRequest,
    rule_error::RuleError,
};
use crate::{
    pattern::{Case, matches},
    table::key_flags::Access,
};

/// A set of rules about commands, keys and channels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    commands: CommandSet,
    /// True if the command rules start from `+@all` rather than `-@all`.
    allows_others: bool,
    /// The command rules as they were given, except those that later rules replaced.
    rules: Vec<String>,
    /// Pairs of a command and a first argument that allows it, from rules such as `+select|0`.
    first_args: Vec<(usize, Bytes)>,
    keys: Patterns<KeyPattern>,
    channels: Patterns<Bytes>,
}

/// The allowed names: all of them, or those that match one of the patterns.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Patterns<T> {
    All,
    Some(Vec<T>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    access: Access,
    pattern: Bytes,
}

/// A bit set of commands, by their index in the [`catalog`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CommandSet([u64; MAX_COMMANDS / 64]);

/// The reason for a denial: the command itself, or the key or channel at this argument index.
/// Greater values are more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denied {
    Command,
    Key(usize),
    Channel(usize),
}

impl Selector {
    /// Returns whether all commands, keys and channels are allowed, including future commands.
    pub(super) fn allows_everything(&self) -> bool {
        self.allows_others
            && self.commands == CommandSet::ALL
            && self.keys == Patterns::All
            && self.channels == Patterns::All
    }

    /// Applies one rule.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"allkeys" | b"~*", _) => self.keys = Patterns::All,
            (b"resetkeys", _) => self.keys = Patterns::default(),
            (b"allchannels" | b"&*", _) => self.channels = Patterns::All,
            (b"resetchannels", _) => self.channels = Patterns::default(),
            (b"allcommands" | b"+@all", _) => self.set_all_commands(true),
            (b"nocommands" | b"-@all", _) => self.set_all_commands(false),
            (_, [b'~', pattern @ ..]) => self.add_key(Some((Access::BOTH, pattern)))?,
            (_, [b'%', rule @ ..]) => self.add_key(parse_key_rule(rule))?,
            (_, [b'&', pattern @ ..]) => self.add_channel(pattern)?,
            (_, [b'+', b'@', category @ ..]) => self.set_category(category, true)?,
            (_, [b'-', b'@', category @ ..]) => self.set_category(category, false)?,
            (_, [b'+', name @ ..]) => self.allow(name)?,
            (_, [b'-', name @ ..]) => {
                let command = catalog::find(name).ok_or(RuleError::Unknown)?;
                self.set_command(command, false);
                self.record_rule(COMMANDS[command].name, false);
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn set_all_commands(&mut self, is_allowed: bool) {
        self.commands = if is_allowed {
            CommandSet::ALL
        } else {
            CommandSet::default()
        };
        self.allows_others = is_allowed;
        self.rules.clear();
        self.first_args.clear();
    }

    fn set_category(&mut self, name: &[u8], is_allowed: bool) -> Result<(), RuleError> {
        let category = category::find(name).ok_or(RuleError::Unknown)?;
        for (index, command) in COMMANDS.iter().enumerate() {
            if command.categories & category != 0 {
                self.set_command(index, is_allowed);
            }
        }
        self.record_rule(&format!("@{}", String::from_utf8_lossy(name)), is_allowed);
        Ok(())
    }

    /// Allows a command, a subcommand, or a command without subcommands with one first argument.
    fn allow(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = name.iter().rposition(|&byte| byte == b'|') else {
            let command = catalog::find(name).ok_or(RuleError::Unknown)?;
            self.set_command(command, true);
            self.record_rule(COMMANDS[command].name, true);
            return Ok(());
        };
        let (parent, argument) = (&name[..bar], &name[bar + 1..]);
        let command = catalog::find(parent).ok_or(RuleError::Unknown)?;
        if parent.contains(&b'|') {
            return Err(RuleError::ArgumentOfSubcommand);
        }
        if argument.is_empty() {
            return Err(RuleError::Syntax);
        }
        if COMMANDS[command].has_subcommands {
            let subcommand = catalog::find(name).ok_or(RuleError::Unknown)?;
            self.set_command(subcommand, true);
        } else {
            let allowed = (command, Bytes::from(argument.to_ascii_lowercase()));
            if !self.first_args.contains(&allowed) {
                self.first_args.push(allowed);
            }
        }
        self.record_rule(&String::from_utf8_lossy(name), true);
        Ok(())
    }

    /// Allows or forbids a command and all its subcommands.
    fn set_command(&mut self, command: usize, is_allowed: bool) {
        self.commands.set(command, is_allowed);
        subcommands(command).for_each(|it| self.commands.set(it, is_allowed));
        self.first_args.retain(|(of, _)| *of != command);
    }

    /// Records a command rule for `ACL GETUSER` and `ACL LIST`. It replaces earlier rules about the
    /// same command or category, and about the command's subcommands.
    fn record_rule(&mut self, subject: &str, is_allowed: bool) {
        let subject = subject.to_ascii_lowercase();
        self.rules.retain(|rule| {
            let rest = rule[1..].strip_prefix(&*subject);
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        let sign = if is_allowed { '+' } else { '-' };
        self.rules.push(format!("{sign}{subject}"));
    }

    fn add_key(&mut self, rule: Option<(Access, &[u8])>) -> Result<(), RuleError> {
        let Patterns::Some(patterns) = &mut self.keys else {
            return Err(RuleError::AfterAllKeys);
        };
        let (access, pattern) = rule.ok_or(RuleError::Syntax)?;
        let pattern = parse_pattern(pattern)?;
        match patterns.iter_mut().find(|it| it.pattern == pattern) {
            Some(same) => same.access = same.access.union(access),
            None => patterns.push(KeyPattern { access, pattern }),
        }
        Ok(())
    }

    fn add_channel(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let Patterns::Some(patterns) = &mut self.channels else {
            return Err(RuleError::AfterAllChannels);
        };
        let pattern = parse_pattern(pattern)?;
        if !patterns.contains(&pattern) {
            patterns.push(pattern);
        }
        Ok(())
    }

    /// Checks whether this selector allows the call.
    pub(super) fn check(&self, demand: &AccessRequest<'_>) -> Result<(), Denied> {
        if !(demand.is_always_allowed() || self.allows_command(demand)) {
            return Err(Denied::Command);
        }
        if let Patterns::Some(patterns) = &self.keys {
            let is_allowed = |key: &[u8], access: Access| {
                patterns.iter().any(|it| {
                    it.access.covers(access) && matches(&it.pattern, key, Case::Sensitive)
                })
            };
            let denied = demand.keys.iter();
            let mut denied = denied.filter(|(at, access)| !is_allowed(&demand.args[*at], *access));
            if let Some((at, _)) = denied.next() {
                return Err(Denied::Key(*at));
            }
            let is_any = |access: Access| {
                let mut patterns = patterns.iter();
                patterns.any(|it| it.access.covers(access) && *it.pattern == *b"*")
            };
            if demand.any_key.is_some_and(|access| !is_any(access)) {
                return Err(Denied::Key(0));
            }
        }
        if let Patterns::Some(patterns) = &self.channels {
            let is_allowed = |channel: &Bytes| {
                patterns.iter().any(|pattern| {
                    // As in Redis, a `PSUBSCRIBE` pattern must equal an allowed pattern.
                    let is_equal = demand.has_patterns && pattern == channel;
                    is_equal || !demand.has_patterns && matches(pattern, channel, Case::Sensitive)
                })
            };
            let mut channels = demand.channels.iter();
            if let Some(at) = channels.find(|at| !is_allowed(&demand.args[**at])) {
                return Err(Denied::Channel(*at));
            }
        }
        Ok(())
    }

    fn allows_command(&self, demand: &AccessRequest<'_>) -> bool {
        let allows_first_arg = |(command, first): &(usize, Bytes)| {
            let is_equal = |given: &Bytes| given.eq_ignore_ascii_case(first);
            *command == demand.command && demand.args.get(1).is_some_and(is_equal)
        };
        self.commands.has(demand.command) || self.first_args.iter().any(allows_first_arg)
    }

    /// Returns the command rules, separated by spaces.
    pub(crate) fn command_rules(&self) -> String {
        let first = if self.allows_others { "+@all" } else { "-@all" };
        let rules = self.rules.iter().map(|rule| format!(" {rule}"));
        std::iter::once(first.to_owned()).chain(rules).collect()
    }

    /// Returns the key rules, separated by spaces.
    pub(crate) fn key_rules(&self) -> Vec<u8> {
        let rule = |it: &KeyPattern| {
            let sign: &[u8] = match it.access {
                Access::READ => b"%R~",
                Access::WRITE => b"%W~",
                _ => b"~",
            };
            [sign, &it.pattern].concat()
        };
        match &self.keys {
            Patterns::All => b"~*".to_vec(),
            Patterns::Some(patterns) => patterns.iter().map(rule).collect::<Vec<_>>().join(&b' '),
        }
    }

    /// Returns the channel rules, separated by spaces.
    pub(crate) fn channel_rules(&self) -> Vec<u8> {
        let rule = |it: &Bytes| [b"&", &it[..]].concat();
        match &self.channels {
            Patterns::All => b"&*".to_vec(),
            Patterns::Some(patterns) => patterns.iter().map(rule).collect::<Vec<_>>().join(&b' '),
        }
    }

    /// Returns all rules in the format of an ACL file.
    pub(super) fn describe(&self) -> Vec<u8> {
        let (keys, channels) = (self.key_rules(), self.channel_rules());
        let is_reset = self.channels != Patterns::All;
        let reset: &[u8] = if is_reset { b"resetchannels" } else { b"" };
        let commands = self.command_rules();
        let parts = [&keys[..], reset, &channels, commands.as_bytes()];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        parts.collect::<Vec<_>>().join(&b' ')
    }
}

impl<T> Default for Patterns<T> {
    fn default() -> Self {
        Self::Some(Vec::new())
    }
}

impl CommandSet {
    const ALL: Self = Self([u64::MAX; MAX_COMMANDS / 64]);

    fn has(self, command: usize) -> bool {
        self.0[command / 64] & 1 << (command % 64) != 0
    }

    fn set(&mut self, command: usize, is_in: bool) {
        let (word, bit) = (&mut self.0[command / 64], 1 << (command % 64));
        if is_in {
            *word |= bit;
        } else {
            *word &= !bit;
        }
    }
}

fn subcommands(command: usize) -> impl Iterator<Item = usize> {
    let parent = COMMANDS[command].name;
    let is_of_it = move |name: &str| {
        let rest = name.strip_prefix(parent);
        rest.is_some_and(|rest| rest.starts_with('|'))
    };
    (0..COMMANDS.len()).filter(move |index| is_of_it(COMMANDS[*index].name))
}

/// Parses a rule such as `R~app:*` or `RW~app:*` into its permissions and its pattern.
fn parse_key_rule(rule: &[u8]) -> Option<(Access, &[u8])> {
    let tilde = rule.iter().position(|&byte| byte == b'~')?;
    let access = match rule[..tilde].to_ascii_uppercase().as_slice() {
        b"R" => Access::READ,
        b"W" => Access::WRITE,
        b"RW" | b"WR" => Access::BOTH,
        _ => return None,
    };
    Some((access, &rule[tilde + 1..]))
}

/// Copies a pattern. Rejects whitespace, because rules are listed with spaces between them.
fn parse_pattern(pattern: &[u8]) -> Result<Bytes, RuleError> {
    if has_spaces(pattern) {
        return Err(RuleError::Syntax);
    }
    Ok(Bytes::copy_from_slice(pattern))
}

/// Returns whether `text` contains a NUL byte or whitespace, as C's `isspace` defines it.
pub(super) fn has_spaces(text: &[u8]) -> bool {
    let is_space = |byte: &u8| matches!(byte, 0 | b'\t'..=b'\r' | b' ');
    text.iter().any(is_space)
}
