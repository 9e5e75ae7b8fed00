//! Runs external programs. A test fails if its program is missing; `scripts/install-tools`
//! installs them all.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Output},
};

/// Returns the `infinicache` under test: `INFINICACHE_TEST_BINARY`, or else the release build.
pub(crate) fn infinicache() -> PathBuf {
    let release = || Path::new(env!("CARGO_TARGET_TMPDIR")).join("../release/infinicache");
    let path = env::var_os("INFINICACHE_TEST_BINARY").map_or_else(release, PathBuf::from);
    path.canonicalize()
        .unwrap_or_else(|error| panic!("{path:?}: {error}; `just test-full` builds it"))
}

/// Runs a program to completion and returns its output.
pub(crate) fn run(command: &mut Command) -> Output {
    command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Returns a program's stdout followed by its stderr.
pub(crate) fn output_text(output: &Output) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    text(&output.stdout) + &text(&output.stderr)
}
