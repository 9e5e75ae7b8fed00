//! The order in which the files of a directory are stored.

use super::names::MANIFEST;
use crate::directory::weights::{EntryPoint, Role};

/// When a file is stored. A reader takes a file of a later stage for the sign that those of earlier ones are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Shards, configurations and all other files.
    Data,
    /// Weights that a loader finds by their name. An index may name them too, as those of MLX do.
    SingleFile,
    /// An index, or the `.metadata` of PyTorch's distributed checkpoints.
    Index,
    /// The manifest of a [`FolderSave`](super::FolderSave).
    Manifest,
}

impl Stage {
    /// All stages, in their order.
    pub const ALL: [Self; 4] = [Self::Data, Self::SingleFile, Self::Index, Self::Manifest];

    /// Returns the stage of the file `name`.
    pub fn of(name: &str) -> Self {
        match EntryPoint::parse(name).map(|entry| entry.role) {
            Some(Role::Single) => Self::SingleFile,
            Some(Role::Index) => Self::Index,
            None if name.ends_with(".index.json") || name.ends_with(".metadata") => Self::Index,
            None if name.ends_with("model.safetensors") => Self::SingleFile,
            None if name.ends_with(MANIFEST) => Self::Manifest,
            None => Self::Data,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_and_other_formats_have_the_same_stages() {
        for (name, stage) in [
            ("config.json", Stage::Data),
            ("model.fp16-00001-of-00002.safetensors", Stage::Data),
            ("training_args.bin", Stage::Data),
            ("model.fp16.safetensors", Stage::SingleFile),
            ("vae/diffusion_pytorch_model.bin", Stage::SingleFile),
            ("model.safetensors.index.fp16.json", Stage::Index),
            ("tf_model.h5.index.json", Stage::Index),
            ("optimizer_0/.metadata", Stage::Index),
            ("7/.manifest.json", Stage::Manifest),
        ] {
            assert_eq!(Stage::of(name), stage, "{name}");
        }
    }
}
