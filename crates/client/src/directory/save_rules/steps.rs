//! A run: a directory with one subdirectory for each step, and the record of the last save that replicas follow.

use std::{collections::BTreeMap, time::Duration};

use super::{
    change::Change,
    names::{GUARD, MANIFEST, PUBLISHED},
};

/// The time between a replica's reads of [`PUBLISHED`]. A thousand replicas then send 5,000 in a second.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The limit on the length of a step, which bounds the records that name one.
const MAX_DIGITS: usize = 29;

/// Returns the step that a directory's name stands for, if any. Each step has one name, so `07` and `+7` are none.
pub fn parse_step(name: &str) -> Option<u128> {
    let step: u128 = name.parse().ok()?;
    (name.len() <= MAX_DIGITS && step.to_string() == name).then_some(step)
}

/// Returns the change that tells the replicas of `run` about a save. The record differs for each save, so that they
/// also notice a step that is saved again.
pub fn publish_step(run: &str, step: u128, random: u128) -> Change {
    Change::Put {
        path: format!("{run}/{PUBLISHED}"),
        contents: format!("{step} {random:032x}\n").into_bytes(),
        metadata: BTreeMap::new(),
    }
}

/// Returns the step that the contents of [`PUBLISHED`] name, or `None` if they are invalid.
pub fn published_step(record: &[u8]) -> Option<u128> {
    let name = record.split(|byte| *byte == b' ').next()?;
    parse_step(str::from_utf8(name).ok()?)
}

/// Returns the changes that delete a step, which has the objects `paths` and a commit file named `commit_file`.
pub fn delete_step(paths: Vec<String>, commit_file: &str) -> Vec<Change> {
    // These go first, so that a partly deleted step never looks complete.
    let (first, rest): (Vec<_>, Vec<_>) = paths
        .into_iter()
        .partition(|path| path.ends_with(commit_file));
    // While one of these remains, a fetch knows that the other files are not the whole directory.
    let sign = match commit_file {
        MANIFEST => GUARD,
        _ => ".safetensors",
    };
    let (last, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(|path| path.ends_with(sign));
    vec![
        Change::delete(first),
        Change::delete_unordered(others),
        Change::delete(last),
    ]
}
