//! Keeps a margin free on the file system, and returns the space of freed units to it.
//!
//! The kubelet evicts the pods of a host whose disk is nearly full, and it cannot see that an unlinked file is the
//! cause. So a node never writes into the margin. It reports what is left, from which the leader lowers its capacity.

use std::{io, ops::Range, sync::Arc, time::Duration};

use infinicache_host::{clock, fail_point};
use infinicache_wire::disk_report::SpaceReport;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{
    Disk, DiskError,
    device::{Access, Space},
};

/// The interval between measurements.
const TICK: Duration = Duration::from_secs(1);

/// The interval at which freed space is returned while the margin is free. A full node reuses most of it sooner,
/// which saves the file system from allocating it again.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);

/// The most bytes that one call returns. The file system stops the file's reads and writes meanwhile.
const MAX_DISCARD_BYTES: u64 = 64 << 20;

impl Disk {
    /// Measures the file system, returns freed space, and retries a disk that has failed. `used` returns the bytes
    /// of the node's chunks. Never returns.
    pub(crate) async fn maintain(self: Arc<Self>, used: impl Fn() -> u64) {
        let mut next_return = clock::now() + RETURN_INTERVAL;
        loop {
            let is_short = self.measure(&used).await.is_ok_and(|spare| spare < 0);
            if (is_short || clock::now() >= next_return) && self.return_space().await {
                next_return = clock::now() + RETURN_INTERVAL;
            }
            if self.health.has_failed_write() {
                self.probe().await;
            }
            if let Some(extents) = self.health.unreadable_extents() {
                self.retry_read(extents).await;
            }
            sleep(TICK).await;
        }
    }

    /// Returns the latest measurement.
    pub(crate) fn report(&self) -> Option<SpaceReport> {
        let measured = (*self.measured.lock())?;
        Some(SpaceReport {
            is_writable: measured.is_writable && !self.health.has_failed_write(),
            ..measured
        })
    }

    /// Fails if `bytes` more would leave less than the margin. Blocks.
    pub(super) fn check_margin(&self, bytes: usize) -> Result<(), DiskError> {
        let spare = self.spare_bytes(self.device.space()?);
        if spare < bytes as i64 && !fail_point("disks_keep_margin") {
            return Err(DiskError::NoSpace);
        }
        Ok(())
    }

    /// Returns the bytes that are available beyond the margin, which are negative if some of that is taken.
    fn spare_bytes(&self, space: Space) -> i64 {
        let margin = space.total_bytes / 100 * u64::from(self.keep_free_percent);
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        signed(space.available_bytes) - signed(margin)
    }

    /// Updates the report, and returns its spare bytes.
    async fn measure(self: &Arc<Self>, used: impl Fn() -> u64) -> Result<i64, DiskError> {
        let space = self
            .run(Access::Measure, |disk| Ok(disk.device.space()?))
            .await?;
        let spare_bytes = self.spare_bytes(space);
        let report = SpaceReport {
            id: space.file_system,
            held_bytes: used() + self.extents.lock().reusable_bytes(),
            spare_bytes,
            is_writable: spare_bytes > 0,
        };
        let before = self.measured.lock().replace(report);
        match (
            before.is_none_or(|before| before.is_writable),
            report.is_writable,
        ) {
            (true, false) => warn!(
                event = "disk_margin_reached",
                available_bytes = space.available_bytes,
                keep_free_percent = self.keep_free_percent,
                "the file system is nearly full, so this node takes no more chunks: free some space, or lower \
                 --keep-free-percent"
            ),
            (false, true) => info!("the file system has room again"),
            _ => {}
        }
        Ok(spare_bytes)
    }

    /// Returns freed space to the file system for at most a tick. Returns `false` if it should continue at the next.
    async fn return_space(self: &Arc<Self>) -> bool {
        let until = clock::now() + TICK;
        while self.extents.lock().reusable_bytes() > 0 && !fail_point("freed_space_is_returned") {
            if clock::now() >= until {
                return false;
            }
            if let Err(error) = self
                .run(Access::Write(0), |disk| Ok(disk.discard_next()?))
                .await
            {
                // Some file systems cannot do this. Later writes then reuse the space.
                debug!(%error, "cannot return freed space");
                break;
            }
        }
        true
    }

    /// Returns one freed extent to the file system. Blocks.
    fn discard_next(&self) -> io::Result<()> {
        // Meanwhile no write can get the extent, whose bytes would be discarded too.
        let extent: Option<Range<u64>> = self.extents.lock().take_reusable(MAX_DISCARD_BYTES);
        let Some(extent) = extent else { return Ok(()) };
        let discarded = self.device.discard(extent.clone());
        match discarded {
            Ok(()) => self.extents.lock().add_hole(extent),
            Err(_) => self.extents.lock().release(extent),
        }
        discarded
    }
}
