//! Tests the layout and the coding of values.

mod coding;
mod geometry;
