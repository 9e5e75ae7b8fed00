//! Recognizes the files by which a loader finds a model's weights.

use super::{manifest::is_hex, tree::split};

/// A file of weights, or an index of such files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Weights<'a> {
    pub(super) family: Family<'a>,
    pub(super) role: Role<'a>,
}

/// The files that stand for the same weights, such as `model.safetensors` and its sharded form. If several forms are
/// present, a loader takes one of them without a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Family<'a> {
    pub(super) directory: &'a str,
    stem: &'a str,
    extension: &'a str,
}

/// The part that a file has in its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role<'a> {
    Single,
    Index,
    Shard {
        /// The ID of the save, if the Python package has generated the name.
        save: Option<&'a str>,
        count: &'a str,
    },
}

impl Family<'_> {
    /// Returns the names of the single file and of the index.
    pub(super) fn entry_points(&self) -> [String; 2] {
        let single = format!("{}/{}.{}", self.directory, self.stem, self.extension);
        ["", ".index.json"].map(|end| format!("{}{end}", single.trim_start_matches('/')))
    }
}

impl<'a> Weights<'a> {
    /// Parses `STEM.EXTENSION`, `STEM.EXTENSION.index.json` or `STEM[-SAVE]-NUMBER-of-COUNT.EXTENSION`.
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let (directory, file) = split(name);
        let indexed = file.strip_suffix(".index.json");
        let (base, extension) = indexed.unwrap_or(file).rsplit_once('.')?;
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        let (stem, role) = match Vec::from_iter(base.split('-'))[..] {
            [stem] if indexed.is_some() => (stem, Role::Index),
            [stem] => (stem, Role::Single),
            [stem, number, "of", count] if is_number(number) => {
                (stem, Role::Shard { save: None, count })
            }
            [stem, save, _, "of", count] if is_hex(save, 12) => {
                let save = Some(save);
                (stem, Role::Shard { save, count })
            }
            _ => return None,
        };
        let family = Family {
            directory,
            stem,
            extension,
        };
        let is_weights = stem.ends_with("model") && matches!(extension, "safetensors" | "bin");
        is_weights.then_some(Self { family, role })
    }

    /// Returns whether a loader looks for this file by its name.
    pub(super) fn is_entry_point(&self) -> bool {
        matches!(self.role, Role::Single | Role::Index)
    }
}

/// Returns the ID of the save to which a shard of the Python package belongs.
pub(super) fn save_of(name: &str) -> Option<&str> {
    match Weights::parse(name)? {
        Weights {
            family:
                Family {
                    stem: "model",
                    extension: "safetensors",
                    ..
                },
            role: Role::Shard { save, .. },
        } => save,
        _ => None,
    }
}

/// Ranks the files without which a model fails to load, from the one that the most loaders need.
pub(super) fn required_rank(name: &str) -> Option<u8> {
    match split(name).1 {
        "config.json" => Some(0),
        "adapter_config.json" | "model_index.json" | "params.json" | ".metadata" => Some(1),
        _ => match Weights::parse(name)?.role {
            Role::Index => Some(2),
            Role::Single => Some(3),
            Role::Shard { .. } => None,
        },
    }
}
