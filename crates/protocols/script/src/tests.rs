//! Tests of whole scripts.

mod against_c;
mod hostile;
