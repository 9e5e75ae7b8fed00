//! The archive for a bug report.
//!
//! It never reads a value, a Secret or a file of credentials. All text also passes through `redact`, because URLs and
//! variables can have credentials too.
//!
//! - `client`: the files about a cache that an address names; `cluster`: those about Kubernetes.

mod client;
#[cfg(feature = "kubernetes")]
mod cluster;
mod redact;

use std::{env, fmt::Display, io::Write, path::Path};

use anyhow::{Context, Result};
use flate2::{Compression, write::GzEncoder};
use infinicache_host::clock;
use infinicache_wire::cache_report::CacheReport;
use serde::Serialize;

use crate::destination::Destination;

/// The directory in the archive that has all its files.
const DIRECTORY: &str = "infinicache-doctor";

/// How much of the end of each log is kept. With `cluster::MAX_LOGS`, it limits the logs to 200 MiB.
const LOG_BYTES: u64 = 1 << 20;

/// The files of a bug report, each with its name.
pub struct Archive {
    files: Vec<(String, String)>,
}

impl Archive {
    /// Starts an archive with the version and the variables of this command.
    pub fn of_this_command() -> Self {
        let mut archive = Self { files: Vec::new() };
        let version = env!("CARGO_PKG_VERSION");
        let mut lines = vec![format!(
            "infinicache {version} {} {}",
            env::consts::OS,
            env::consts::ARCH
        )];
        for (name, value) in env::vars_os() {
            let name = name.to_string_lossy();
            if ["INFINICACHE_", "AWS_", "HF_"]
                .iter()
                .any(|prefix| name.starts_with(prefix))
            {
                let value = value.to_string_lossy();
                lines.push(format!("{name}={}", redact::variable(&name, &value)));
            }
        }
        archive.add("command.txt", anyhow::Ok(lines.join("\n") + "\n"));
        archive
    }

    /// Adds the file `name`, or else `NAME.error` with the reason why it is missing.
    pub fn add(&mut self, name: &str, text: Result<String, impl Display>) {
        let (name, text) = match text {
            Ok(text) => (name.to_owned(), text),
            Err(error) => (format!("{name}.error"), format!("{error:#}\n")),
        };
        self.files.push((name, redact::urls(&text)));
    }

    /// Like [`Self::add`], for an object.
    pub fn add_json(&mut self, name: &str, object: Result<impl Serialize, impl Display>) {
        let text = object.map(|object| {
            let mut value = serde_json::json!(object);
            redact::object(&mut value);
            format!("{value:#}\n")
        });
        self.add(name, text);
    }

    /// Adds a proxy's report, without the fingerprint against which one could test guesses of the pool's secret.
    fn add_report(&mut self, name: &str, report: Result<CacheReport, impl Display>) {
        let without_key = |report| CacheReport {
            key: String::new(),
            ..report
        };
        self.add_json(name, report.map(without_key));
    }

    /// Writes the files to `path`, as a compressed tar archive.
    ///
    /// # Errors
    ///
    /// If it cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(clock::unix_seconds());
            tar.append_data(&mut header, format!("{DIRECTORY}/{name}"), text.as_bytes())?;
        }
        let bytes = tar.into_inner()?.finish()?;
        let destination = Destination::open(Some(path))?;
        let written = destination.file()?.write_all(&bytes);
        written.with_context(|| format!("cannot write to {}", path.display()))?;
        destination.complete()
    }
}
