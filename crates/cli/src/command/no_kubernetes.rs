//! The stub for `cache` in a build without the `kubernetes` feature.

use anyhow::{Result, bail};
use clap::Args;

/// A command that accepts any arguments and always fails.
#[derive(Args)]
pub struct Unavailable {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _arguments: Vec<String>,
}

pub(super) use Unavailable as Cache;

impl Unavailable {
    pub fn run(self) -> Result<()> {
        bail!("this build has no Kubernetes support; rebuild with `--features kubernetes`")
    }
}
