//! Serves smart clients, which erasure-code values and transfer the chunks themselves.
//!
//! [`command`] parses their `IC.*` commands, [`control`] runs them, [`pipeline`] many at once, and [`relay`] forwards their
//! frames to the nodes. [`hidden`] guards the databases that only they can use, and
//! `copy_sources` the objects that they ask an origin to copy. `contents` limits what they see of the cache's
//! content.

pub(crate) mod command;
mod contents;
pub(crate) mod control;
mod copy_sources;
pub(crate) mod hidden;
pub(crate) mod pipeline;
pub(crate) mod read_version;
pub(crate) mod relay;
