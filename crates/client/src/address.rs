//! Finds the ports of a cache from the address of any one of them.
//!
//! In reading order:
//!
//! - `site`: a parsed address; `variables`: the addresses in the environment;
//! - `probe`: asks a server what it is, and which other ports it has;
//! - `search`: decides which of those a client may use.

pub(crate) mod probe;
pub(crate) mod search;
pub(crate) mod site;
pub(crate) mod variables;
