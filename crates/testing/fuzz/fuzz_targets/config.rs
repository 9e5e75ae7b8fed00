//! Fuzzes `--config` files: the proxy must accept the flags of every file that has no error.
#![no_main]

use std::sync::LazyLock;

use clap::{Args, Command};
use infinicache_proxy::{config_file::file_flags, replica::ReplicaOptions};
use libfuzzer_sys::fuzz_target;

static COMMAND: LazyLock<Command> = LazyLock::new(|| {
    let mut command = ReplicaOptions::augment_args(Command::new("proxy"));
    command.build();
    command
});

fuzz_target!(|bytes: &[u8]| {
    if let Ok(flags) = file_flags(&COMMAND, &String::from_utf8_lossy(bytes)) {
        let arguments = flags.into_iter().flat_map(|flag| flag.arguments);
        let words = ["proxy".to_owned()].into_iter().chain(arguments);
        COMMAND.clone().try_get_matches_from(words).unwrap();
    }
});
