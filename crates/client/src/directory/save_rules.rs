//! The rules of a save, which the Python package writes by, and which fetches and the command read by.
//!
//! A save is committed in one of two ways:
//!
//! - A **model** has shards with new names each time. Its index is written last, and records them and the hashes
//!   of its other files. All carry a mark.
//! - Any **other directory** keeps its names. It gets [`GUARD`] first, and [`MANIFEST`] last. While it is being
//!   replaced, it has no manifest, and [`SPARE`] has a complete save.
//!
//! Nothing here writes. The package's ranks share the uploads, so it applies each [`Change`] itself, in order. It also
//! supplies the random numbers, which must differ between forked processes. A path is `BUCKET/KEY`.

// In reading order:
//
// - `names`: the files with a meaning; `commit_file`: the index and the manifest; `mark`: who wrote a file;
// - `change`: what a writer must do; `stage`: the order of its files;
// - `earlier`: what a save replaces;
// - `model`: the commit of a model; `folder`: the commit of any other directory;
// - `steps`: a directory with one save for each step.

mod change;
mod commit_file;
mod earlier;
mod folder;
pub(super) mod mark;
mod model;
pub(super) mod names;
mod stage;
mod steps;

pub use super::weights::TrainedWeights;
pub use change::Change;
pub(super) use commit_file::{CommitFile, SaveMetadata, StoredManifest};
pub use commit_file::{is_saved_index, kept_files, recorded_files, replaces_single_file};
pub use earlier::EarlierSave;
pub use folder::FolderSave;
pub use model::ModelSave;
pub use names::{GUARD, INDEX, MANIFEST, PUBLISHED, SINGLE_FILE, SPARE};
pub use stage::Stage;
pub use steps::{POLL_INTERVAL, delete_step, parse_step, publish_step, published_step};
