//! ```text
//! QUIT
//! ```
//!
//! `OK`, and the connection is closed.

use crate::{error_reply::Answer, session::reply::ok};

pub(crate) fn run() -> Answer {
    Ok(ok())
}
