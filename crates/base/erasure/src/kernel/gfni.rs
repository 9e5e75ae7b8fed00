//! The GFNI kernels, which compute each product as a bit matrix times a bit vector.
//!
//! Multiplication by a coefficient is linear over the bits of a byte, so it is an 8x8 bit matrix.
//! `GF2P8AFFINEQB` applies such a matrix to each byte of a vector, giving 64 products per
//! instruction. `GF2P8MULB` cannot be used, because it multiplies in the AES field.
//!
//! CPUs with AVX2 and GFNI but no AVX-512 have the same instruction for 32-byte vectors.

#![cfg_attr(
    target_arch = "x86_64",
    allow(unsafe_code, reason = "vectors are loaded and stored through pointers")
)]

use super::portable::product;

/// The matrix of each coefficient, in the instruction's layout: byte `7 - i` selects the input bits
/// that sum to bit `i` of the output.
static MATRICES: [u64; 256] = {
    let mut matrices = [0; 256];
    let mut coefficient = 0;
    while coefficient < 256 {
        matrices[coefficient] = matrix(coefficient as u8);
        coefficient += 1;
    }
    matrices
};

const fn matrix(coefficient: u8) -> u64 {
    let mut matrix = [0; 8];
    let mut input = 0;
    while input < 8 {
        let product = product(coefficient, 1 << input);
        let mut output = 0;
        while output < 8 {
            matrix[7 - output] |= (product >> output & 1) << input;
            output += 1;
        }
        input += 1;
    }
    u64::from_le_bytes(matrix)
}

/// Defines the kernel for one vector width.
#[cfg(target_arch = "x86_64")]
macro_rules! gfni {
    (
        $features:literal, $width:literal, $vector:ident, blocks: $blocks:tt,
        $zero:ident, $load:ident, $store:ident, $set1:ident, $affine:ident, $xor:ident
    ) => {
        use std::{arch::x86_64::*, mem::MaybeUninit};

        use crate::kernel::{fused::fused, gfni::MATRICES};

        const WIDTH: usize = $width;

        type Vector = $vector;
        type Factor = $vector;
        type Parts = $vector;

        fused! { features: $features, blocks: $blocks }

        #[inline]
        #[target_feature(enable = $features)]
        fn zero() -> Vector {
            $zero()
        }

        #[inline]
        #[target_feature(enable = $features)]
        fn load(bytes: &[u8; WIDTH]) -> Vector {
            // SAFETY: the array is exactly one vector long, and the load may be unaligned.
            unsafe { $load(bytes.as_ptr().cast()) }
        }

        #[inline]
        #[target_feature(enable = $features)]
        fn store(output: &mut [MaybeUninit<u8>; WIDTH], vector: Vector) {
            // SAFETY: the array is exactly one vector long, and the store may be unaligned.
            unsafe { $store(output.as_mut_ptr().cast(), vector) }
        }

        #[inline]
        fn parts(bytes: Vector) -> Parts {
            bytes
        }

        #[inline]
        #[target_feature(enable = $features)]
        fn factor(coefficient: u8) -> Factor {
            $set1(MATRICES[usize::from(coefficient)].cast_signed())
        }

        #[inline]
        #[target_feature(enable = $features)]
        fn plus_product(sum: Vector, factor: Factor, bytes: Parts) -> Vector {
            $xor(sum, $affine::<0>(bytes, factor))
        }
    };
}

/// The kernel for 32-byte vectors and 16 registers.
#[cfg(target_arch = "x86_64")]
pub(super) mod avx2 {
    gfni! {
        "avx2,gfni", 32, __m256i, blocks: [8, 4, 2, 2],
        _mm256_setzero_si256, _mm256_loadu_si256, _mm256_storeu_si256, _mm256_set1_epi64x,
        _mm256_gf2p8affine_epi64_epi8, _mm256_xor_si256
    }
}

/// The kernel for 64-byte vectors and 32 registers.
#[cfg(target_arch = "x86_64")]
pub(super) mod avx512 {
    gfni! {
        "avx512f,gfni", 64, __m512i, blocks: [4, 4, 4, 4],
        _mm512_setzero_si512, _mm512_loadu_si512, _mm512_storeu_si512, _mm512_set1_epi64,
        _mm512_gf2p8affine_epi64_epi8, _mm512_xor_si512
    }
}

#[cfg(test)]
mod tests {
    use reed_solomon_erasure::galois_8::mul;

    use super::*;

    /// Emulates `GF2P8AFFINEQB` on one byte, with a constant of zero.
    fn affine(matrix: u64, byte: u8) -> u8 {
        let matrix = matrix.to_le_bytes();
        (0..8)
            .map(|bit| ((matrix[7 - bit] & byte).count_ones() as u8 & 1) << bit)
            .sum()
    }

    #[test]
    fn bit_order_matches_the_instruction() {
        // Two well-known matrices: the identity and bit reversal.
        for byte in 0..=255 {
            assert_eq!(affine(0x0102_0408_1020_4080, byte), byte);
            assert_eq!(affine(0x8040_2010_0804_0201, byte), byte.reverse_bits());
        }
        assert_eq!(MATRICES[1], 0x0102_0408_1020_4080);
    }

    #[test]
    fn matrices_match_field_multiplication() {
        for coefficient in 0..=255 {
            for byte in 0..=255 {
                let product = affine(MATRICES[usize::from(coefficient)], byte);
                assert_eq!(product, mul(coefficient, byte), "{coefficient} * {byte}");
            }
        }
    }
}
