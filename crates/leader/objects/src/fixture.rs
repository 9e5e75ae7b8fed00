//! Objects and a pool for tests.

pub use crate::{metadata::catalog::fixture::object, objects::fixture::OneNode};
