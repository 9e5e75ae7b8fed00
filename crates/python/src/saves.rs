//! The library's rules of a save. Python applies the changes that they return.

use std::collections::{BTreeMap, BTreeSet};

use infinicache_client::directory::save_rules as rules;
use pyo3::{exceptions::PyValueError, prelude::*, types::PyString};

/// A write of a small object.
#[pyclass(frozen, get_all, module = "infinicache._native")]
struct Put {
    path: String,
    contents: Vec<u8>,
    metadata: BTreeMap<String, String>,
}

/// Concurrent deletes.
#[pyclass(frozen, get_all, module = "infinicache._native")]
struct Delete {
    paths: Vec<String>,
    is_unordered: bool,
}

#[derive(IntoPyObject)]
enum Change {
    Put(Put),
    Delete(Delete),
}

fn convert(changes: impl IntoIterator<Item = rules::Change>) -> Vec<Change> {
    let changes = changes.into_iter().map(|change| match change {
        rules::Change::Put {
            path,
            contents,
            metadata,
        } => Change::Put(Put {
            path,
            contents,
            metadata,
        }),
        rules::Change::Delete {
            paths,
            is_unordered,
        } => Change::Delete(Delete {
            paths,
            is_unordered,
        }),
    });
    changes.collect()
}

/// The files that a save replaces.
#[pyclass(frozen, module = "infinicache._native")]
pub(crate) struct EarlierSave(pub(crate) rules::EarlierSave);

#[pymethods]
impl EarlierSave {
    #[staticmethod]
    fn unknown(keeps_files: bool, manifest: Option<&[u8]>) -> Self {
        Self(rules::EarlierSave::unknown(keeps_files, manifest))
    }

    fn rivals(&self) -> Vec<String> {
        self.0.rivals().to_vec()
    }

    fn may_have_manifest(&self) -> bool {
        self.0.may_have_manifest()
    }

    fn has_manifest(&self) -> bool {
        self.0.has_manifest()
    }
}

/// One save of a model.
#[pyclass(module = "infinicache._native")]
struct ModelSave(rules::ModelSave);

#[pymethods]
impl ModelSave {
    #[new]
    fn new(directory: &str, random: u128) -> Self {
        Self(rules::ModelSave::new(directory, random))
    }

    fn shard_names(&self, count: usize) -> Vec<String> {
        self.0.shard_names(count)
    }

    fn add_file(&mut self, py: Python<'_>, name: &str, contents: &[u8]) -> PyResult<String> {
        // It hashes the contents.
        let added = py.detach(|| self.0.add_file(name, contents));
        added.map_err(|error| PyValueError::new_err(error.to_string()))
    }

    fn metadata(&self, name: &str, earlier: Option<&EarlierSave>) -> BTreeMap<String, String> {
        self.0.metadata(name, earlier.map(|earlier| &earlier.0))
    }

    fn begin_files(&self, earlier: &EarlierSave) -> Vec<Change> {
        convert(self.0.begin_files(&earlier.0))
    }

    /// `metadata` is a JSON object.
    fn commit(
        &self,
        earlier: &EarlierSave,
        weight_map: BTreeMap<String, String>,
        metadata: &str,
    ) -> PyResult<Vec<Change>> {
        let metadata = serde_json::from_str(metadata)
            .map_err(|error| PyValueError::new_err(format!("invalid index metadata: {error}")))?;
        Ok(convert(self.0.commit(&earlier.0, &weight_map, &metadata)))
    }

    fn delete_replaced(&self, earlier: &EarlierSave) -> Vec<Change> {
        convert(self.0.delete_replaced(&earlier.0))
    }
}

/// One save of files that keep their names.
#[pyclass(frozen, module = "infinicache._native")]
struct FolderSave(rules::FolderSave);

#[pymethods]
impl FolderSave {
    #[new]
    fn new(directory: &str, names: Vec<String>) -> Self {
        Self(rules::FolderSave::new(
            directory,
            BTreeSet::from_iter(names),
        ))
    }

    fn spare(&self) -> Self {
        Self(self.0.spare())
    }

    fn path(&self, name: &str) -> String {
        self.0.path(name)
    }

    #[staticmethod]
    fn is_stored_last(name: &str) -> bool {
        rules::FolderSave::is_stored_last(name)
    }

    fn begin(&self) -> Vec<Change> {
        convert(self.0.begin())
    }

    fn commit(&self, earlier: &EarlierSave, random: u128) -> Vec<Change> {
        convert(self.0.commit(&earlier.0, random))
    }

    fn delete(&self) -> Vec<Change> {
        convert(self.0.delete())
    }
}

#[pyfunction]
fn recorded_files(name: &str, contents: &[u8]) -> PyResult<BTreeSet<String>> {
    let files = rules::recorded_files(name, contents);
    files.ok_or_else(|| PyValueError::new_err(format!("{name} is invalid")))
}

#[pyfunction]
fn kept_files(manifest: &[u8]) -> BTreeSet<String> {
    rules::kept_files(manifest)
}

/// Returns "model" or "adapter" for a file of the weights that `Trainer` resumes from.
#[pyfunction]
fn trained_weights(name: &Bound<'_, PyString>) -> Option<&'static str> {
    // The name of a local file need not be Unicode.
    rules::TrainedWeights::of(&name.to_string_lossy()).map(|weights| match weights {
        rules::TrainedWeights::Model => "model",
        rules::TrainedWeights::Adapter => "adapter",
    })
}

#[pyfunction]
fn is_saved_index(index: &[u8]) -> bool {
    rules::is_saved_index(index)
}

#[pyfunction]
fn replaces_single_file(index: &[u8], etag: &str) -> bool {
    rules::replaces_single_file(index, etag)
}

#[pyfunction]
fn parse_step(name: &Bound<'_, PyString>) -> Option<u128> {
    // The name of a local directory need not be Unicode.
    rules::parse_step(&name.to_string_lossy())
}

#[pyfunction]
fn publish_step(run: &str, step: u128, random: u128) -> Vec<Change> {
    convert([rules::publish_step(run, step, random)])
}

#[pyfunction]
fn published_step(record: &[u8]) -> Option<u128> {
    rules::published_step(record)
}

#[pyfunction]
fn delete_step(paths: Vec<String>, commit_file: &str) -> Vec<Change> {
    convert(rules::delete_step(paths, commit_file))
}

/// Adds the names, classes and functions of this file to the native module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("GUARD", rules::GUARD)?;
    module.add("INDEX", rules::INDEX)?;
    module.add("MANIFEST", rules::MANIFEST)?;
    module.add("POLL_INTERVAL", rules::POLL_INTERVAL.as_secs_f64())?;
    module.add("PUBLISHED", rules::PUBLISHED)?;
    module.add("SINGLE_FILE", rules::SINGLE_FILE)?;
    module.add("SPARE", rules::SPARE)?;
    module.add_class::<Delete>()?;
    module.add_class::<EarlierSave>()?;
    module.add_class::<FolderSave>()?;
    module.add_class::<ModelSave>()?;
    module.add_class::<Put>()?;
    module.add_function(wrap_pyfunction!(delete_step, module)?)?;
    module.add_function(wrap_pyfunction!(is_saved_index, module)?)?;
    module.add_function(wrap_pyfunction!(parse_step, module)?)?;
    module.add_function(wrap_pyfunction!(publish_step, module)?)?;
    module.add_function(wrap_pyfunction!(published_step, module)?)?;
    module.add_function(wrap_pyfunction!(recorded_files, module)?)?;
    module.add_function(wrap_pyfunction!(kept_files, module)?)?;
    module.add_function(wrap_pyfunction!(trained_weights, module)?)?;
    module.add_function(wrap_pyfunction!(replaces_single_file, module)?)
}
