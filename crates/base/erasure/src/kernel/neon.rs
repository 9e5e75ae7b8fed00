//! The NEON kernel, which multiplies 16 bytes at a time with two in-register lookups.
//!
//! The method is that of `avx2`. A table of 16 products fills one vector.

#![allow(unsafe_code, reason = "vectors are loaded and stored through pointers")]

use std::{arch::aarch64::*, mem::MaybeUninit};

use super::{fused::fused, halves::HALVES};

const WIDTH: usize = 16;

type Vector = uint8x16_t;

/// A coefficient's lookup tables, and the low and high nibbles of a vector.
type Factor = [uint8x16_t; 2];
type Parts = [uint8x16_t; 2];

fused! { features: "neon", blocks: [4, 4, 4, 4] }

#[inline]
#[target_feature(enable = "neon")]
fn zero() -> Vector {
    vdupq_n_u8(0)
}

#[inline]
#[target_feature(enable = "neon")]
fn load(bytes: &[u8; WIDTH]) -> Vector {
    // SAFETY: the array is exactly one vector long, and the load may be unaligned.
    unsafe { vld1q_u8(bytes.as_ptr()) }
}

#[inline]
#[target_feature(enable = "neon")]
fn store(output: &mut [MaybeUninit<u8>; WIDTH], vector: Vector) {
    // SAFETY: the array is exactly one vector long, and the store may be unaligned.
    unsafe { vst1q_u8(output.as_mut_ptr().cast(), vector) }
}

#[inline]
#[target_feature(enable = "neon")]
fn parts(bytes: Vector) -> Parts {
    [vandq_u8(bytes, vdupq_n_u8(0x0f)), vshrq_n_u8::<4>(bytes)]
}

#[inline]
#[target_feature(enable = "neon")]
fn factor(coefficient: u8) -> Factor {
    let halves = &HALVES[usize::from(coefficient)];
    [load(&halves.low), load(&halves.high)]
}

#[inline]
#[target_feature(enable = "neon")]
fn plus_product(sum: Vector, [of_low, of_high]: Factor, [low, high]: Parts) -> Vector {
    veorq_u8(
        veorq_u8(sum, vqtbl1q_u8(of_low, low)),
        vqtbl1q_u8(of_high, high),
    )
}
