//! ```text
//! SLOWLOG GET [count]
//! SLOWLOG LEN | RESET | HELP
//! ```
//!
//! The last commands that took long: since when they were run until their answer was known, not
//! until it was sent. Those that may carry passwords are not in it.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_wire::cache_report::SlowCommandReport;
use parking_lot::{Mutex, MutexGuard};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{integer, word},
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
    table::subcommand,
};

/// What is kept of a command, as in Redis: so many arguments, and so many bytes of each.
const ARGUMENTS: usize = 32;
const BYTES: usize = 128;

/// The most commands that there may be in it.
pub(crate) const LONGEST: i64 = 4_096;

/// The slow log.
#[derive(Debug)]
pub struct SlowLog {
    /// Microseconds that a command in it takes at least; negative if there is to be none.
    pub(crate) slower_than: AtomicI64,
    /// How many commands there may be in it.
    pub(crate) longest: AtomicI64,
    commands: Mutex<SlowCommands>,
}

#[derive(Debug, Default)]
struct SlowCommands {
    next_id: i64,
    /// The latest first.
    latest: VecDeque<SlowCommand>,
}

#[derive(Debug)]
struct SlowCommand {
    id: i64,
    /// In seconds since 1970.
    at: i64,
    elapsed: Duration,
    args: Vec<Bytes>,
    peer: Bytes,
    client: Bytes,
}

/// Who has sent a command: an address, and the name that the client has given itself.
pub(crate) struct Sender<'a> {
    pub(crate) peer: &'a str,
    pub(crate) name: &'a Bytes,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            slower_than: AtomicI64::new(10_000),
            longest: AtomicI64::new(128),
            commands: Mutex::default(),
        }
    }
}

impl SlowLog {
    /// A command was run, of whose `count` arguments these are here.
    pub(crate) fn ran(&self, args: &[Bytes], count: usize, elapsed: Duration, sender: Sender<'_>) {
        let least = self.slower_than.load(Relaxed);
        if least < 0 || elapsed.as_micros() < least as u128 {
            return;
        }
        let longest = usize::try_from(self.longest.load(Relaxed)).unwrap_or(0);
        let mut commands = self.commands();
        let id = commands.next_id;
        commands.next_id += 1;
        commands.latest.push_front(SlowCommand {
            id,
            at: (clock::unix_ms() / 1_000) as i64,
            elapsed,
            args: excerpt(args, count),
            peer: Bytes::copy_from_slice(sender.peer.as_bytes()),
            client: sender.name.clone(),
        });
        commands.latest.truncate(longest);
    }

    /// The last `count` of them, as all may see them.
    pub fn report(&self, count: usize) -> Vec<SlowCommandReport> {
        let now = clock::unix_ms() / 1_000;
        let report = |it: &SlowCommand| SlowCommandReport {
            id: it.id.unsigned_abs(),
            command: it.args.first().map(|name| word(name)).unwrap_or_default(),
            micros: it.elapsed.as_micros() as u64,
            age_seconds: now.saturating_sub(it.at.unsigned_abs()),
        };
        self.commands()
            .latest
            .iter()
            .take(count)
            .map(report)
            .collect()
    }

    fn commands(&self) -> MutexGuard<'_, SlowCommands> {
        self.commands.lock()
    }
}

/// What is kept of arguments: copies, as the buffer is large that they are parts of.
fn excerpt(args: &[Bytes], count: usize) -> Vec<Bytes> {
    let kept = if count > ARGUMENTS {
        ARGUMENTS - 1
    } else {
        count
    };
    let shown = args
        .iter()
        .take(kept)
        .map(|arg| match arg.len().checked_sub(BYTES) {
            None | Some(0) => Bytes::copy_from_slice(arg),
            Some(more) => [&arg[..BYTES], format!("... ({more} more bytes)").as_bytes()]
                .concat()
                .into(),
        });
    let mut shown: Vec<Bytes> = shown.collect();
    if shown.len() < count {
        let more = count - shown.len();
        shown.push(format!("... ({more} more arguments)").into());
    }
    shown
}

#[derive(Clone, Copy)]
enum SlowLogSubcommand {
    Get,
    Len,
    Reset,
    Help,
}

pub(crate) fn run(log: &SlowLog, args: &[Bytes]) -> Answer {
    const ACTIONS: [subcommand::Subcommand<SlowLogSubcommand>; 4] = [
        ("GET", -2, SlowLogSubcommand::Get),
        ("LEN", 2, SlowLogSubcommand::Len),
        ("RESET", 2, SlowLogSubcommand::Reset),
        ("HELP", 2, SlowLogSubcommand::Help),
    ];
    Ok(match subcommand::find("slowlog", &ACTIONS, args)? {
        SlowLogSubcommand::Get => {
            let count = count(args)?;
            let commands = log.commands();
            BytesFrame::Array(commands.latest.iter().take(count).map(entry).collect())
        }
        SlowLogSubcommand::Len => BytesFrame::Integer(log.commands().latest.len() as i64),
        SlowLogSubcommand::Reset => {
            log.commands().latest.clear();
            ok()
        }
        SlowLogSubcommand::Help => subcommand::help("SLOWLOG", HELP),
    })
}

fn count(args: &[Bytes]) -> Result<usize, ErrorReply> {
    let refused = ErrorReply::text("ERR count should be greater than or equal to -1");
    match &args[2..] {
        [] => Ok(10),
        [count] => match integer(count) {
            Ok(-1) => Ok(usize::MAX),
            Ok(count) => usize::try_from(count).map_err(|_| refused),
            Err(_) => Err(refused),
        },
        _ => Err(subcommand::too_many("SLOWLOG", args)),
    }
}

fn entry(command: &SlowCommand) -> BytesFrame {
    let args = command.args.iter().cloned().map(BytesFrame::BulkString);
    BytesFrame::Array(vec![
        BytesFrame::Integer(command.id),
        BytesFrame::Integer(command.at),
        BytesFrame::Integer(command.elapsed.as_micros() as i64),
        BytesFrame::Array(args.collect()),
        BytesFrame::BulkString(command.peer.clone()),
        BytesFrame::BulkString(command.client.clone()),
    ])
}

const HELP: &[&str] = &[
    "GET [<count>]",
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_cut_as_redis_cuts_them() {
        let long = Bytes::from(vec![b'x'; 130]);
        let cut = [&[b'x'; 128][..], b"... (2 more bytes)"].concat();
        assert_eq!(
            excerpt(&["SET".into(), long], 2),
            ["SET".into(), Bytes::from(cut)]
        );
        let many = vec![Bytes::from_static(b"k"); 40];
        let kept = excerpt(&many, many.len());
        assert_eq!(
            (kept.len(), &kept[31][..]),
            (32, &b"... (9 more arguments)"[..])
        );
        assert_eq!(excerpt(&many[..32], 32), many[..32]);
    }

    #[test]
    fn the_log_has_the_latest_commands_that_took_long_enough() {
        let log = SlowLog::default();
        log.longest.store(2, Relaxed);
        for milliseconds in [11, 9, 12, 13] {
            let sender = Sender {
                peer: "",
                name: &Bytes::new(),
            };
            let elapsed = Duration::from_millis(milliseconds);
            log.ran(&["GET".into()], 1, elapsed, sender);
        }
        let elapsed = |commands: &SlowCommands| -> Vec<_> {
            let commands = commands.latest.iter();
            commands.map(|it| (it.id, it.elapsed.as_millis())).collect()
        };
        assert_eq!(elapsed(&log.commands()), [(2, 13), (1, 12)]);
    }
}
