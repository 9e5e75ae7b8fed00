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

/// Maximum number of pipelined commands between two flushes of the metrics.
const METRICS_BATCH: usize = 64;

impl<R: Input, W: Output> RedisSession<R, W> {
    /// Resets the per-command result before the next command runs.
    pub(crate) fn reset_result(&mut self) {
        (self.result, self.moved, self.hit) = (CommandResult::Ok, 0, None);
    }

    /// Records a finished command for the metrics, and starts timing the next pipelined one.
    pub(crate) fn record_command(&mut self, name: &'static str) {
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
        if self.answered.len() == METRICS_BATCH {
            self.flush_metrics();
        }
    }

    /// Records the last finished command in the slow log and the latency monitor, if it was slow.
    /// It had `count` arguments, of which `args` are the buffered ones.
    pub(crate) fn record_slow_log(&self, spec: &Spec, args: &[Bytes], count: usize) {
        self.record_slow_log_with(spec, args, count, self.elapsed);
    }

    /// Records a command that took `elapsed` in the slow log and the latency monitor, if it was
    /// slow.
    pub(crate) fn record_slow_log_with(
        &self,
        spec: &Spec,
        args: &[Bytes],
        count: usize,
        elapsed: Duration,
    ) {
        let sender = Sender {
            peer: &self.client.peer,
            name: &self.client.name,
        };
        if !self.client.is_hidden {
            self.state.slow_log.record(args, count, elapsed, sender);
        }
        self.state.latency.record(spec, elapsed);
    }

    /// Flushes the finished commands to the observer.
    pub(crate) fn flush_metrics(&mut self) {
        if !self.answered.is_empty() {
            self.state.observer.commands(&self.answered);
            self.answered.clear();
        }
    }
}
