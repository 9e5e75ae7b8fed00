//! Random numbers from the operating system, or from the seed during a simulation.

pub use getrandom::Error;

/// Returns a random `u32`.
///
/// # Errors
///
/// Fails if the system's random source is unavailable.
pub fn u32() -> Result<u32, Error> {
    u64().map(|random| random as u32)
}

/// Returns a random `u64`.
///
/// # Errors
///
/// Fails if the system's random source is unavailable.
pub fn u64() -> Result<u64, Error> {
    #[cfg(feature = "simulation")]
    if let Some(random) = crate::simulation::random() {
        return Ok(random);
    }
    getrandom::u64()
}

/// Fills a buffer with random bytes.
///
/// # Errors
///
/// Fails if the system's random source is unavailable.
pub fn fill(bytes: &mut [u8]) -> Result<(), Error> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&u64()?.to_le_bytes()[..chunk.len()]);
        }
        return Ok(());
    }
    getrandom::fill(bytes)
}
