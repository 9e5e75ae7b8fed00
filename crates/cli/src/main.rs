//! The entry point of the `infinicache` command. The logic is in the library crate.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use infinicache::{command::Cli, exit};
use infinicache_daemon::{files, variables};

// Nodes and proxies run from this binary, so it uses the allocator of their standalone binaries.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // A local cluster or a benchmark can need more sockets than the default limit allows.
    files::raise_limit();
    let outcome = match variables::parse::<Cli>() {
        Ok(cli) => cli.run(),
        Err(error) => exit::usage(&error),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&error),
    }
}
