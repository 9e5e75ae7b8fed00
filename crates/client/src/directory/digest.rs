//! Compares files with their hashes.

use std::{fs::File, io, os::unix::fs::FileExt};

use infinicache_sigv4::hex;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use twox_hash::XxHash3_64;

/// How much of a file is read at once.
pub(super) const PIECE_BYTES: u64 = 1 << 20;

/// The size of the blocks of a [`checksum`]. Records depend on it.
pub(super) const BLOCK_BYTES: u64 = 1 << 20;

/// Returns the checksum of the `bytes` at `offset` in a file, which must be a multiple of [`BLOCK_BYTES`].
///
/// That of the whole file is the wrapping sum of its parts', so they may arrive in any order. It detects edits, and is
/// no defense against someone who may write to the file.
pub(super) fn checksum(offset: u64, bytes: &[u8]) -> u64 {
    let offsets = (offset..).step_by(BLOCK_BYTES as usize);
    bytes
        .chunks(BLOCK_BYTES as usize)
        .zip(offsets)
        .map(|(block, offset)| XxHash3_64::oneshot_with_seed(offset, block))
        .fold(0, u64::wrapping_add)
}

/// Returns the [`checksum`] of the first `size` bytes of `file`.
pub(super) fn checksum_of(file: &File, size: u64) -> io::Result<u64> {
    let mut sum = 0_u64;
    let mut buffer = vec![0; size.min(BLOCK_BYTES) as usize];
    for offset in (0..size).step_by(BLOCK_BYTES as usize) {
        let block = &mut buffer[..(size - offset).min(BLOCK_BYTES) as usize];
        file.read_exact_at(block, offset)?;
        sum = sum.wrapping_add(checksum(offset, block));
    }
    Ok(sum)
}

/// Returns whether the first `size` bytes of `file` have `hash`: a SHA-256, or the shorter ID of a blob in Git.
pub(super) fn matches(file: &File, size: u64, hash: &str) -> io::Result<bool> {
    let is_blob = hash.len() == 40;
    let mut hasher = Context::new(if is_blob {
        &SHA1_FOR_LEGACY_USE_ONLY
    } else {
        &SHA256
    });
    if is_blob {
        hasher.update(format!("blob {size}\0").as_bytes());
    }
    let mut buffer = vec![0; size.min(PIECE_BYTES) as usize];
    for offset in (0..size).step_by(PIECE_BYTES as usize) {
        let piece = &mut buffer[..(size - offset).min(PIECE_BYTES) as usize];
        file.read_exact_at(piece, offset)?;
        hasher.update(piece);
    }
    Ok(hex(hasher.finish().as_ref()) == hash)
}

/// Returns the SHA-256 of `bytes` in hexadecimal digits.
pub(super) fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

/// Returns the first 32 hexadecimal digits of the SHA-256 of `text`.
pub(super) fn short_hash(text: &str) -> String {
    hex(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}
