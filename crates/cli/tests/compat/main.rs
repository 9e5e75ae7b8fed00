//! Checks that everything a release offered still works. See `docs/reference/compatibility.md`.
//!
//! Each release has a directory here, named after its version, with lists of what it offered and a
//! backing store that it wrote. Every test checks the current programs against all of them.
#![cfg(target_os = "linux")]

#[allow(dead_code, reason = "shared with other test binaries")]
#[path = "../processes/mod.rs"]
mod processes;

mod command_line;
mod deprecated;
mod harness;
mod host;
mod kubernetes;
mod password;
mod release;
mod servers;
mod store;
mod variables;

// The compiler checks these: one module for each release.
#[path = "0.1.0/client_api.rs"]
mod client_api_0_1_0;
#[path = "0.2.0/client_api.rs"]
mod client_api_0_2_0;
#[path = "0.3.0/client_api.rs"]
mod client_api_0_3_0;
#[path = "0.4.0/client_api.rs"]
mod client_api_0_4_0;
#[path = "0.5.0/client_api.rs"]
mod client_api_0_5_0;
#[path = "523de487/client_api.rs"]
mod client_api_523de487;
#[path = "ef2c92a/client_api.rs"]
mod client_api_ef2c92a;
