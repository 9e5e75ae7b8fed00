//! Moves objects between the classes of nodes, which usually means between memory and disks.
//!
//! - `settling`: to disk, for lack of reads or because of a policy;
//! - `demotion`: to the next class, for lack of room;
//! - `promotion`: back, for many reads.

mod demotion;
mod promotion;
mod settling;

use std::time::Duration;

use infinicache_engine::Pool;
use infinicache_objects::BackgroundTasks;

use self::{demotion::Demotion, settling::Settling};
use crate::maintenance::Maintenance;

/// The timing of the moves to slower classes.
#[derive(Clone, Copy, Debug)]
pub struct ClassOptions {
    /// The time without a read after which content moves from memory to disk.
    pub demote_after: Duration,
    /// How long a write waits for cold values to move to the next class.
    pub demotion_wait: Duration,
}

impl Maintenance {
    /// Spawns the tasks that move objects between classes.
    pub fn spawn_class_moves(&self, tasks: &mut BackgroundTasks, options: ClassOptions) {
        let stripes = self.objects.settings().buffer_bytes / self.objects.full_stripe();
        let demotion = Demotion {
            cache: self.clone(),
            wait_limit: options.demotion_wait,
            // Each demotion buffers several stripes for reading and several for writing.
            parallel: (stripes / 32).clamp(1, 8),
        };
        tasks.spawn(demotion.run());
        let settling = Settling {
            cache: self.clone(),
            demote_after: options.demote_after,
        };
        tasks.spawn(settling.run());
        tasks.spawn(promotion::run(self.clone()));
    }
}
