//! Keeps last good copies of the user, key, policy and TLS files, so that a proxy can start after a
//! crash or after hibernation even if one of the files has become invalid.

use std::{fs::Permissions, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use anyhow::{Context, Result};
use infinicache_engine::Code;
use infinicache_proxy::{LastGoodWriter, config::AccessOptions};
use tempfile::TempDir;
use tokio::{sync::watch, task, time};
use tokio_util::task::AbortOnDropHandle;

use super::plan::Plan;

/// The interval at which the files are read.
const INTERVAL: Duration = Duration::from_millis(500);

/// A private directory with the copies. It is updated until this is dropped, and then removed.
pub(super) struct LastGoodFiles {
    _updating: AbortOnDropHandle<()>,
    directory: TempDir,
    requires_password: watch::Receiver<bool>,
}

impl LastGoodFiles {
    /// Makes the first copies. Returns `None` if the plan names no such file.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created, or the TLS options are inconsistent.
    pub(super) fn start(plan: &Plan) -> Result<Option<Self>> {
        let access = AccessOptions::new(
            plan.access.password_file.clone(),
            plan.access.acl_file.clone(),
        );
        let files = [
            &access.password_file,
            &access.acl_file,
            &plan.tiers.policy_file,
            &plan.tls.tls_cert_file,
            &plan.gateway.s3.s3_keys_file,
            // It needs no copy, but the directory tells a proxy that an invalid file is not fatal.
            &plan.tiers.preload_file,
        ];
        if files.iter().all(|it| it.is_none()) {
            return Ok(None);
        }
        let directory = tempfile::Builder::new()
            .prefix("infinicache-last-good-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .context("cannot create a temporary directory; set TMPDIR to a writable one")?;
        let mut writer = LastGoodWriter::new(
            directory.path().into(),
            access,
            plan.tiers.clone(),
            plan.tls.clone(),
            plan.gateway.s3.clone(),
            Code::new(plan.data, plan.parity)?,
        )?;
        writer.update();
        let (sender, requires_password) = watch::channel(writer.requires_password());
        Ok(Some(Self {
            _updating: AbortOnDropHandle::new(tokio::spawn(keep_updating(writer, sender))),
            directory,
            requires_password,
        }))
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns whether clients must authenticate, according to the last good users.
    pub(super) fn requires_password(&self) -> watch::Receiver<bool> {
        self.requires_password.clone()
    }
}

async fn keep_updating(mut writer: LastGoodWriter, requires_password: watch::Sender<bool>) {
    loop {
        time::sleep(INTERVAL).await;
        let updating = task::spawn_blocking(move || {
            writer.update();
            writer
        });
        let Ok(updated) = updating.await else {
            return;
        };
        writer = updated;
        requires_password.send_replace(writer.requires_password());
    }
}
