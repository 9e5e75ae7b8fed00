//! Compares files with their hashes.

use std::{fs::File, io, os::unix::fs::FileExt};

use sha1::Sha1;
use sha2::{Digest, Sha256};

/// How much of a file is read at once.
pub(super) const PIECE_BYTES: u64 = 1 << 20;

/// Returns whether the first `size` bytes of `file` have `hash`: a SHA-256, or the shorter ID of a blob in Git.
pub(super) fn matches(file: &File, size: u64, hash: &str) -> io::Result<bool> {
    let found = match hash.len() {
        40 => of_file(Sha1::new_with_prefix(format!("blob {size}\0")), file, size),
        _ => of_file(Sha256::new(), file, size),
    };
    Ok(found? == hash)
}

fn of_file(mut hasher: impl Digest, file: &File, size: u64) -> io::Result<String> {
    let mut buffer = vec![0; size.min(PIECE_BYTES) as usize];
    for offset in (0..size).step_by(PIECE_BYTES as usize) {
        let piece = &mut buffer[..(size - offset).min(PIECE_BYTES) as usize];
        file.read_exact_at(piece, offset)?;
        hasher.update(piece);
    }
    Ok(hasher
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect())
}

/// Returns the first 32 hexadecimal digits of the SHA-256 of `text`.
pub(super) fn short_hash(text: &str) -> String {
    let hash = Sha256::digest(text);
    let start = hash[..16].try_into().expect("a SHA-256 has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(start))
}
