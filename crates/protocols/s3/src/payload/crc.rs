//! Computes the CRC of consecutive parts from the CRCs of the parts.
//!
//! A CRC is a remainder of polynomial division, so appending n bytes multiplies it by x^(8n). All
//! CRCs of S3 are reflected, and their initial values cancel their final XORs.
//! `crc_fast::checksum_combine` builds matrices for each part, which is too slow for 10,000 of them.

use base64::{Engine, prelude::BASE64_STANDARD};

use super::checksum::{Algorithm, Checksum};

/// Polynomials modulo a generator. The highest bit is the coefficient of x^0.
#[derive(Clone, Copy)]
struct Remainders {
    generator: u64,
    bits: usize,
}

impl Remainders {
    fn of(algorithm: Algorithm) -> Option<Self> {
        let (generator, bits) = match algorithm {
            Algorithm::Crc32 => (0xedb8_8320, 32),
            Algorithm::Crc32c => (0x82f6_3b78, 32),
            Algorithm::Crc64Nvme => (0x9a6c_9329_ac4b_c9b5, 64),
            _ => return None,
        };
        Some(Self { generator, bits })
    }

    fn multiply(self, left: u64, mut right: u64) -> u64 {
        let mut product = 0;
        for bit in (0..self.bits).rev() {
            product ^= (left >> bit & 1) * right;
            right = (right >> 1) ^ ((right & 1) * self.generator);
        }
        product
    }

    /// Returns x^(8 * `bytes`).
    fn shift(self, bytes: u64) -> u64 {
        let mut result = 1 << (self.bits - 1);
        let mut square = result >> 8;
        for bit in 0..u64::BITS - bytes.leading_zeros() {
            if bytes >> bit & 1 == 1 {
                result = self.multiply(result, square);
            }
            square = self.multiply(square, square);
        }
        result
    }
}

/// Returns the checksum of the concatenation of `parts`, given their checksums and sizes. Returns
/// `None` unless `algorithm` is a CRC that all parts have.
pub(crate) fn concatenate(
    algorithm: Algorithm,
    parts: impl IntoIterator<Item = (Option<Checksum>, u64)>,
) -> Option<Checksum> {
    let remainders = Remainders::of(algorithm)?;
    let mut crc = 0;
    let mut shift = (0, remainders.shift(0));
    for (checksum, size) in parts {
        let checksum = checksum.filter(|it| it.algorithm == algorithm)?;
        let bytes = BASE64_STANDARD.decode(checksum.value).ok()?;
        let next = bytes.iter().fold(0, |all, it| all << 8 | u64::from(*it));
        if shift.0 != size {
            shift = (size, remainders.shift(size));
        }
        crc = remainders.multiply(crc, shift.1) ^ next;
    }
    let value = BASE64_STANDARD.encode(&crc.to_be_bytes()[8 - remainders.bits / 8..]);
    Some(Checksum { algorithm, value })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn checksum(algorithm: Algorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = algorithm.hasher();
        hasher.update(bytes);
        let value = hasher.finish();
        Checksum { algorithm, value }
    }

    proptest! {
        #[test]
        fn result_is_the_crc_of_all_bytes(parts in vec(vec(any::<u8>(), 0..300), 1..6)) {
            for algorithm in Algorithm::ALL {
                let known = parts.iter().map(|it| (Some(checksum(algorithm, it)), it.len() as u64));
                let expected = algorithm.name().starts_with("CRC").then(|| checksum(algorithm, &parts.concat()));
                prop_assert_eq!(concatenate(algorithm, known), expected);
            }
        }
    }

    #[test]
    fn part_with_another_algorithm_has_no_result() {
        for other in [None, Some(checksum(Algorithm::Crc32c, b"a"))] {
            assert_eq!(concatenate(Algorithm::Crc32, [(other, 1)]), None);
        }
    }
}
