//! Reports answered commands to the metrics, the slow log and the latency monitor.

use std::{mem, time::Duration};

use bytes::Bytes;
use infinicache_connection::{Input, Output};
use infinicache_host::clock;

use super::RedisSession;
use crate::{
    stats::{
        record::{CommandRecord, CommandResult},
        slow_log::Sender,
    },
    table::spec::Spec,
};

/// Commands that are reported at once, if so many follow each other without a wait.
const TOLD_AT_ONCE: usize = 64;

impl<R: Input, W: Output> RedisSession<R, W> {
    /// Another command is run from now on.
    pub(crate) fn forget_result(&mut self) {
        (self.result, self.moved, self.hit) = (CommandResult::Ok, 0, None);
    }

    /// A command has been answered. If others have been received with it, the next is run since now.
    pub(crate) fn answered(&mut self, name: &'static str) {
        let now = clock::now();
        let begun = mem::replace(&mut self.begun, now);
        self.elapsed = now - begun;
        self.answered.push(CommandRecord {
            name,
            result: self.result,
            hit: self.hit,
            bytes: self.moved,
            elapsed: self.elapsed,
        });
        if self.answered.len() == TOLD_AT_ONCE {
            self.tell();
        }
    }

    /// Notes the command that was answered last, if it took long. Of its `count` arguments these are
    /// here.
    pub(crate) fn note(&self, spec: &Spec, args: &[Bytes], count: usize) {
        self.note_run(spec, args, count, self.elapsed);
    }

    /// The same of one that was run, and took so long.
    pub(crate) fn note_run(&self, spec: &Spec, args: &[Bytes], count: usize, elapsed: Duration) {
        let sender = Sender {
            peer: &self.client.peer,
            name: &self.client.name,
        };
        self.state.slow_log.record(args, count, elapsed, sender);
        self.state.latency.record(spec, elapsed);
    }

    /// Reports the commands that were answered to the observer.
    pub(crate) fn tell(&mut self) {
        if !self.answered.is_empty() {
            self.state.observer.commands(&self.answered);
            self.answered.clear();
        }
    }
}
