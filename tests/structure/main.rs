//! Checks that imports have no cycles, and that the documentation matches the sources.

mod configuration;
mod documents;
mod imports;
mod modules;
mod public_api;
mod simulated;

use std::path::PathBuf;

use imports::Imports;

fn crates() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns `source` up to its inline test module. A test-only `mod model;` does not end it.
fn without_tests(source: &str) -> &str {
    const FOR_TESTS: &str = "\n#[cfg(test)]\n";
    let is_inline_module = |at: &usize| {
        let item = source[at + FOR_TESTS.len()..].lines().next();
        item.is_some_and(|it| it.ends_with('{') && it.split(' ').any(|word| word == "mod"))
    };
    let mut attributes = source.match_indices(FOR_TESTS).map(|(at, _)| at);
    &source[..attributes.find(is_inline_module).unwrap_or(source.len())]
}

#[test]
fn only_an_inline_test_module_ends_the_code() {
    let code = "mod part;\n#[cfg(test)]\nmod model;\n#[cfg(test)]\nimpl Pool {\n}\nfn work() {}";
    assert_eq!(without_tests(code), code);
    for module in ["mod tests", "pub(crate) mod tests"] {
        let source = format!("{code}\n#[cfg(test)]\n{module} {{\n}}\n");
        assert_eq!(without_tests(&source), code);
    }
}

#[test]
fn pure_crates_do_not_depend_on_tokio() {
    for name in ["base/erasure", "base/resp", "base/wire", "core/membership"] {
        let manifest = std::fs::read_to_string(crates().join(name).join("Cargo.toml")).unwrap();
        let without_tests = manifest.split("[dev-dependencies]").next().unwrap();
        assert!(!without_tests.contains("tokio"), "{name} depends on tokio");
    }
}

/// Cargo has no way to inherit a profile without its overrides.
#[test]
fn production_profile_undoes_every_release_override() {
    let manifest = std::fs::read_to_string(crates().join("../Cargo.toml")).unwrap();
    let overrides = |profile: &str| {
        let header = format!("[profile.{profile}.package]");
        let section = manifest.lines().skip_while(|line| *line != header).skip(1);
        let section = section.take_while(|line| !line.starts_with('['));
        Vec::from_iter(section.filter_map(|line| line.split_once(" = ")))
    };
    let expected = Vec::from_iter(overrides("release").into_iter().map(|(key, _)| (key, "3")));
    assert!(!expected.is_empty());
    assert_eq!(overrides("production"), expected);
}

#[test]
fn files_have_no_import_cycles() {
    let imports = Imports::of_files(&crates());
    let cycles = imports.cycles();
    assert!(cycles.is_empty(), "import cycles: {cycles:#?}");
}
