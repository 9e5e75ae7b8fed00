//! Splits objects into chunks with Reed-Solomon coding, and reconstructs lost chunks.
//!
//! An object is split into stripes of `k` data units, and each stripe gets `p` parity units. A
//! chunk consists of one unit from every stripe, and is stored on one node. Any `k` of the `k + p`
//! chunks are enough to reconstruct the object.
//!
//! ```text
//!              chunk 0   chunk 1   chunk 2  |  chunk 3   chunk 4      k = 3, p = 2
//! stripe 0     unit 0    unit 1    unit 2   |  parity    parity
//! stripe 1     unit 3    unit 4    unit 5   |  parity    parity
//! stripe 2     unit 6    unit 7..           |  parity    parity       last stripe, shorter
//! ```
//!
//! Many erasure coding libraries, including [`reed_solomon_erasure`], call a chunk a *shard*.
//!
//! This crate deals only in bytes and indexes. It knows nothing of nodes, networks or clocks, and
//! does no I/O. Apart from the units that it returns, its allocations do not grow with the data.
//!
//! In reading order:
//!
//! - `code`: [`Code`], the numbers of data and parity chunks, and their choice by object size.
//! - `geometry`: [`Geometry`], the mapping of an object's bytes to units.
//! - `coder`: [`Coder`], which computes parity.
//! - `reconstruction`: [`Reconstruction`], which rebuilds missing chunks from any `k` others.
//! - `matrix`: the basis of both, a matrix times a stripe whose units differ in length.
//! - `kernel`: [`Kernel`], the inner loop. It contains all `unsafe` code of the workspace, except
//!   where `matrix` asserts that its outputs are initialized.
//! - `error`: [`CodeError`].
//!
//! ```
//! use infinicache_erasure::{Code, Coder};
//!
//! let coder = Coder::new("2+1".parse::<Code>()?);
//! let mut parity = [0; 4];
//! coder.encode(&[b"ever", b"last"], &mut [&mut parity]);
//!
//! let mut lost = [0; 4];
//! let reconstruction = coder.reconstruction(&[1, 2], &[0])?;
//! reconstruction.run(&[b"last", &parity], &mut [&mut lost]);
//! assert_eq!(&lost, b"ever");
//! # Ok::<(), infinicache_erasure::CodeError>(())
//! ```

#![deny(unsafe_code)]

mod code;
mod coder;
mod error;
mod geometry;
mod kernel;
mod matrix;
mod reconstruction;

pub use code::{Code, UNIT_MIN};
pub use coder::Coder;
pub use error::CodeError;
pub use geometry::{Geometry, MAX_SIZE, UNIT_ALIGN, UNIT_MAX};
pub use kernel::Kernel;
pub use reconstruction::Reconstruction;
