//! Starts the tasks.

use std::sync::Arc;

use infinicache_maintenance::{Duties, Maintenance};
use infinicache_objects::BackgroundTasks;

use crate::{flusher, protect, write_back::WriteBack};

impl WriteBack {
    /// Spawns the task that flushes the backlogs.
    pub fn spawn_flusher(&self, tasks: &mut BackgroundTasks) {
        tasks.spawn(flusher::run(self.clone()));
    }

    /// Spawns the task that has `maintenance` restore the protection of unflushed writes.
    pub fn spawn_protection(&self, tasks: &mut BackgroundTasks, maintenance: Maintenance) {
        tasks.spawn(protect::run(self.clone(), maintenance));
    }

    /// Returns what maintenance has to respect for the sake of the backlogs.
    pub fn duties(&self) -> Duties {
        let mut configured = self
            .shared
            .backlogs
            .all()
            .into_iter()
            .filter_map(|backlog| backlog.options);
        let cache = self.clone();
        Duties {
            has_host_promises: configured.any(|options| options.must_survive_host),
            unflushed_age: Arc::new(move || cache.backlog_age()),
        }
    }
}
