//! Lookup tables with the product of every coefficient and every nibble.

use super::portable::product;

/// The products of one coefficient with each low nibble and each high nibble.
#[derive(Clone, Copy)]
#[repr(C, align(32))]
pub(super) struct Halves {
    pub(super) low: [u8; 16],
    pub(super) high: [u8; 16],
}

/// The tables of all coefficients (8 KiB). One code uses only a few, which stay in the CPU cache.
pub(super) static HALVES: [Halves; 256] = {
    let mut halves = [Halves {
        low: [0; 16],
        high: [0; 16],
    }; 256];
    let mut coefficient = 0;
    while coefficient < 256 {
        let mut half = 0;
        while half < 16 {
            let halves = &mut halves[coefficient];
            halves.low[half] = product(coefficient as u8, half as u8);
            halves.high[half] = product(coefficient as u8, (half << 4) as u8);
            half += 1;
        }
        coefficient += 1;
    }
    halves
};
