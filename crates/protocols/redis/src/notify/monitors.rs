//! ```text
//! MONITOR
//! ```
//!
//! Sends the client one line for each command that any client runs:
//!
//! ```text
//! +1339518083.107412 [0 127.0.0.1:60866] "SET" "key" "value"
//! ```
//!
//! Credentials are redacted. Large values and administrative commands are omitted.

use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_cache::Database;
use infinicache_host::clock;
use parking_lot::RwLock;

use super::{
    super::arguments::word,
    clients::{ClientEntry, ClientRegistry},
    message::Message,
};

/// Administrative subcommands of `CLIENT`, which monitors do not see.
const ADMIN_CLIENT_SUBCOMMANDS: [&str; 6] =
    ["KILL", "LIST", "NO-EVICT", "PAUSE", "UNBLOCK", "UNPAUSE"];

/// An executed command to report to monitors.
#[derive(Debug)]
pub(crate) struct MonitoredCommand<'a> {
    pub(crate) database: Database,
    /// The client's address, or `lua` for a command called by a script.
    pub(crate) from: &'a str,
    pub(crate) args: &'a [Bytes],
}

/// The clients in `MONITOR` mode.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    clients: RwLock<BTreeMap<u64, Arc<ClientEntry>>>,
}

impl Monitors {
    pub(crate) fn add(&self, client: &Arc<ClientEntry>) {
        self.change(|clients| drop(clients.insert(client.id, client.clone())));
    }

    pub(crate) fn remove(&self, client: u64) {
        self.change(|clients| drop(clients.remove(&client)));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<u64, Arc<ClientEntry>>)) {
        let mut clients = self.clients.write();
        change(&mut clients);
        self.count.store(clients.len(), Relaxed);
    }

    /// Returns whether any client is monitoring, without taking the lock.
    pub(crate) fn is_active(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Sends `command` to every monitor, unless it is administrative.
    pub(crate) fn feed(&self, registry: &ClientRegistry, command: &MonitoredCommand) {
        if is_admin_command(command.args) {
            return;
        }
        let line = registry.share(command.line(clock::unix_ms()).into());
        let clients = self.clients.read();
        for monitor in clients.values() {
            monitor.send(Message::Line(line.clone()));
        }
    }
}

fn is_admin_command(args: &[Bytes]) -> bool {
    let word = |at: usize| args.get(at).map(|arg| word(arg)).unwrap_or_default();
    match word(0).as_str() {
        "ACL" | "CONFIG" => !matches!(&*word(1), "CAT" | "GENPASS" | "HELP" | "WHOAMI"),
        "CLIENT" => ADMIN_CLIENT_SUBCOMMANDS.contains(&&*word(1)),
        "MONITOR" => true,
        _ => false,
    }
}

impl MonitoredCommand<'_> {
    fn line(&self, unix_ms: u64) -> String {
        let (seconds, milliseconds) = (unix_ms / 1000, unix_ms % 1000);
        let (database, from) = (self.database.number(), self.from);
        let mut line = format!("+{seconds}.{milliseconds:03}000 [{database} {from}]");
        let secrets = secrets(self.args);
        for (index, arg) in self.args.iter().enumerate() {
            line.push_str(" \"");
            if secrets.contains(&index) {
                line.push_str("(redacted)");
            } else {
                arg.iter().for_each(|&byte| push_escaped(&mut line, byte));
            }
            line.push('"');
        }
        line.push_str("\r\n");
        line
    }
}

/// Returns the positions of the arguments that are user names or passwords.
fn secrets(args: &[Bytes]) -> std::ops::Range<usize> {
    match args.first().map(|name| word(name)).as_deref() {
        Some("AUTH") => 1..args.len(),
        Some("HELLO") => {
            let auth = args.iter().skip(2).position(|arg| word(arg) == "AUTH");
            auth.map_or(0..0, |at| at + 3..at + 5)
        }
        _ => 0..0,
    }
}

fn push_escaped(line: &mut String, byte: u8) {
    match byte {
        b'\\' | b'"' => line.extend(['\\', char::from(byte)]),
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        0x07 => line.push_str("\\a"),
        0x08 => line.push_str("\\b"),
        b' '..=b'~' => line.push(char::from(byte)),
        _ => {
            let _ = write!(line, "\\x{byte:02x}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted(words: &[&str]) -> String {
        let args: Vec<Bytes> = words.iter().map(|it| it.to_string().into()).collect();
        let command = MonitoredCommand {
            database: Database::default(),
            from: "peer:1",
            args: &args,
        };
        let line = command.line(1_339_518_083_107);
        let rest = line.strip_prefix("+1339518083.107000 [0 peer:1] ").unwrap();
        rest.strip_suffix("\r\n").unwrap().to_owned()
    }

    #[test]
    fn arguments_are_escaped_and_credentials_redacted() {
        assert_eq!(formatted(&["GET", "a b\x01\"\n"]), r#""GET" "a b\x01\"\n""#);
        assert_eq!(
            formatted(&["auth", "x", "y"]),
            r#""auth" "(redacted)" "(redacted)""#
        );
        let hello = ["HELLO", "3", "AUTH", "x", "y", "SETNAME", "z"];
        let expected = r#""HELLO" "3" "AUTH" "(redacted)" "(redacted)" "SETNAME" "z""#;
        assert_eq!(formatted(&hello), expected);
        assert_eq!(
            formatted(&["HELLO", "3", "SETNAME", "z"]),
            r#""HELLO" "3" "SETNAME" "z""#
        );
    }
}
