//! The names of the files that have a meaning in a save.

use crate::directory::tree::split;

/// The file that commits a model.
pub const INDEX: &str = "model.safetensors.index.json";
/// The weights of a model without shards, which transformers prefers to the index.
pub const SINGLE_FILE: &str = "model.safetensors";
/// The file that commits any other directory.
pub const MANIFEST: &str = ".manifest.json";
/// The file that tells readers that a directory counts only with its manifest.
pub const GUARD: &str = ".requires-manifest";
/// The subdirectory that has a complete save while its parent is being replaced.
pub const SPARE: &str = ".spare/";
/// The object beside a run's steps that names the last save: a step, a space and an ID.
pub const PUBLISHED: &str = ".published";

/// Returns the ID of a model's save: 12 lower-case hexadecimal digits.
pub(super) fn save_id(random: u128) -> String {
    format!("{:012x}", random % (1 << 48))
}

/// Returns the name of a shard of the save with the ID `save`.
pub(super) fn shard_name(save: &str, number: usize, count: usize) -> String {
    format!("model-{save}-{number:05}-of-{count:05}.safetensors")
}

/// Returns the ID of the save, if `name` ends with a [`shard_name`].
pub(in crate::directory) fn save_of(name: &str) -> Option<&str> {
    let is_id = |text| u128::from_str_radix(text, 16).is_ok_and(|random| text == save_id(random));
    let base = split(name).1.strip_suffix(".safetensors")?;
    match Vec::from_iter(base.split('-'))[..] {
        ["model", save, _, "of", _] if is_id(save) => Some(save),
        _ => None,
    }
}

/// Returns the name of a file beside the weights without the `./` that some tools put before it.
pub(super) fn without_dot(name: &str) -> &str {
    name.strip_prefix("./").unwrap_or(name)
}

/// Returns whether a name from an index stays within the index's directory.
pub(super) fn is_inside(name: &str) -> bool {
    name.split('/').all(|part| !matches!(part, "" | ".."))
}
