//! Starts the tasks.

use std::sync::Arc;

use infinicache_objects::BackgroundTasks;

use crate::{
    backup::Backups,
    parking::{Parking, ParkingOptions},
    store_limits,
};

impl Parking {
    /// Spawns the tasks for the backups that writes wait for. Returns the backups, if there is a store.
    pub fn spawn(
        &self,
        tasks: &mut BackgroundTasks,
        options: ParkingOptions,
    ) -> Option<Arc<Backups>> {
        let log = self.objects.settings().log.as_ref()?;
        let backups = Arc::new(Backups::new(self, log, options));
        tasks.spawn(backups.clone().serve_requests());
        tasks.spawn(store_limits::unblock_log(self.clone(), log.clone()));
        Some(backups)
    }
}
