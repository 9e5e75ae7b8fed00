//! Runs the Python tests in `tests/clients`, and checks that none is left out.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::outside::{self, output_text};

/// The interpreter that has boto3.
pub(crate) const WITH_BOTO3: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tools/s3/bin/python");

fn clients() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// Runs a module with its arguments, and asserts that it succeeds.
pub(crate) fn run_module(interpreter: &str, line: &str) {
    let output = outside::run(
        Command::new("timeout")
            .args(["290", interpreter, "-B", "-m"])
            .args(line.split(' '))
            .current_dir(clients())
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("INFINICACHE_TEST_BINARY", outside::infinicache()),
    );
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Runs the `unittest` module or class `name`. Fails if it has no tests, or skips one.
pub(crate) fn run_tests(interpreter: &str, name: &str) {
    run_module(interpreter, &format!("run_unittest {name}"));
}

/// Asserts that the Rust code `wrappers` names each `test_*.py` in `tests/clients/{directory}`.
///
/// A string literal must have the name of the file or of its module. Otherwise each of its classes
/// that has tests needs a literal `MODULE.CLASS`.
pub(crate) fn assert_all_tests_have_wrappers(directory: &str, wrappers: &str) {
    let is_named = |name: &str| wrappers.contains(&format!("\"{name}\""));
    let mut missing = Vec::new();
    for entry in fs::read_dir(clients().join(directory)).unwrap() {
        let path = entry.unwrap().path();
        let file = path.file_name().unwrap().to_str().unwrap();
        let Some(module) = file.strip_suffix(".py") else {
            continue;
        };
        if !module.starts_with("test_") || is_named(file) || is_named(module) {
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let mut names: Vec<_> = classes_with_tests(&source)
            .map(|class| format!("{module}.{class}"))
            .collect();
        if names.is_empty() {
            names.push(module.to_owned());
        }
        missing.extend(names.into_iter().filter(|name| !is_named(name)));
    }
    assert!(missing.is_empty(), "no Rust test runs {missing:?}");
}

/// Returns the names of the top-level classes in Python code that define a test.
fn classes_with_tests(source: &str) -> impl Iterator<Item = &str> {
    let classes = source.split("\nclass ").skip(1);
    classes
        .filter(|class| class.contains("def test"))
        .filter_map(|class| class.split(['(', ':']).next())
}
