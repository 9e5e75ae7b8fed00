//! The entry point of the `infinicache` command. The logic is in the library crate.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use infinicache::{command::Cli, exit};
use infinicache_daemon::files;
use infinicache_proxy::config_file;

fn main() -> ExitCode {
    // A local cluster or a benchmark can need more sockets than the default limit allows.
    files::raise_limit();
    let outcome = match config_file::parse::<Cli>() {
        Ok(cli) => cli.run(),
        Err(error) => exit::usage(&error),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&error),
    }
}
