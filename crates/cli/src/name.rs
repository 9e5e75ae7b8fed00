//! Decides what an argument names: a key, a bucket's object, a model or an image.
//!
//! A bucket is the key prefix `BUCKET/`, so `BUCKET/KEY` has one meaning. A URL has two, because it is also a valid
//! key.

use anyhow::{Result, ensure};
use clap::Args;
use infinicache_client::Name;

use crate::{connect::Servers, exit::ExitReason, key::Key};

/// The `--literal` flag.
#[derive(Args, Clone, Copy, Debug)]
pub struct Naming {
    /// Treat the name as a plain key, even if it starts with s3://, infinicache://, hf:// or oci://
    #[arg(long)]
    literal: bool,
}

/// Parses an argument that has never been a plain key if it is a URL.
///
/// # Errors
///
/// [`ExitReason::Invalid`] for a malformed URL.
pub fn parse(argument: &Key) -> Result<Name> {
    Name::parse(argument).map_err(|error| ExitReason::Invalid(error.to_string()).into())
}

impl Naming {
    /// Returns what `argument` names. It may connect, and must be called outside a runtime.
    ///
    /// # Errors
    ///
    /// [`ExitReason::Invalid`] if a URL is malformed, or also names an existing key.
    pub fn resolve(&self, servers: &Servers, argument: &Key) -> Result<Name> {
        if self.literal {
            return Ok(Name::Key(argument.as_ref().to_vec()));
        }
        let name = parse(argument)?;
        if !matches!(name, Name::Key(_)) {
            servers.run(async |client| {
                ensure!(!client.exists(argument).await?, ambiguous(&name));
                Ok(())
            })?;
        }
        Ok(name)
    }
}

fn ambiguous(name: &Name) -> ExitReason {
    let other = match name {
        Name::Object(object) => format!("write {:?} for the bucket", object.to_string()),
        _ => "delete the key to use the mirror".to_owned(),
    };
    ExitReason::Invalid(format!(
        "{:?} also names a plain key: add --literal for the key, or {other}",
        name.to_string()
    ))
}
