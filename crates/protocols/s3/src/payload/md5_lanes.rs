//! Computes the MD5 (RFC 1321) of many inputs side by side. Each step of one hash waits for the previous
//! one, but the compiler turns the same step of several hashes into vector instructions.

use std::array;

const LANES: usize = 8;
const BLOCK_BYTES: usize = 64;

/// One word of each input.
type Words = [u32; LANES];

const INITIAL: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// The constant of each step: the first 32 bits of the sine of its number.
#[rustfmt::skip]
const SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee, 0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be, 0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa, 0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed, 0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c, 0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05, 0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039, 0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1, 0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];

/// Returns the MD5 of each of `inputs`.
pub(crate) fn digests(inputs: &[&[u8]]) -> Vec<[u8; 16]> {
    // A group takes as long as its longest input.
    let mut order = Vec::from_iter(0..inputs.len());
    order.sort_by_key(|&index| usize::MAX - inputs[index].len());
    let mut digests = vec![[0; 16]; inputs.len()];
    for group in order.chunks(LANES) {
        let padded = Vec::from_iter(group.iter().map(|&index| Padded::new(inputs[index])));
        let mut state = INITIAL.map(|word| [word; LANES]);
        let mut message = [[0; LANES]; 16];
        for number in 0..padded[0].block_count() {
            for (lane, input) in padded.iter().enumerate() {
                let words = input.block(number).as_chunks().0;
                for (words, word) in message.iter_mut().zip(words) {
                    words[lane] = u32::from_le_bytes(*word);
                }
            }
            compress(&mut state, &message);
            for (lane, (input, &index)) in padded.iter().zip(group).enumerate() {
                if number + 1 == input.block_count() {
                    let words = state.map(|words| words[lane].to_le_bytes());
                    digests[index].copy_from_slice(words.as_flattened());
                }
            }
        }
    }
    digests
}

/// The blocks of an input. The last one or two end with its padding and length.
struct Padded<'a> {
    whole: &'a [[u8; BLOCK_BYTES]],
    last: Vec<[u8; BLOCK_BYTES]>,
}

impl<'a> Padded<'a> {
    fn new(input: &'a [u8]) -> Self {
        let (whole, rest) = input.as_chunks();
        let mut last = vec![[0; BLOCK_BYTES]; (rest.len() + 9).div_ceil(BLOCK_BYTES)];
        let (bytes, bits) = last
            .as_flattened_mut()
            .split_last_chunk_mut()
            .expect("a block");
        bytes[..rest.len()].copy_from_slice(rest);
        bytes[rest.len()] = 0x80;
        *bits = (input.len() as u64 * 8).to_le_bytes();
        Self { whole, last }
    }

    fn block_count(&self) -> usize {
        self.whole.len() + self.last.len()
    }

    /// Returns zeros after the end.
    fn block(&self, number: usize) -> &[u8; BLOCK_BYTES] {
        let last = || self.last.get(number - self.whole.len());
        self.whole
            .get(number)
            .or_else(last)
            .unwrap_or(&[0; BLOCK_BYTES])
    }
}

/// Adds one block of each input to `state`.
#[inline(never)]
fn compress(state: &mut [Words; 4], message: &[Words; 16]) {
    for lane in 0..LANES {
        let mut words = array::from_fn(|word| state[word][lane]);
        let word = |index: usize| message[index % 16][lane];
        round(&mut words, 0, [7, 12, 17, 22], word, |b, c, d| {
            d ^ (b & (c ^ d))
        });
        round(
            &mut words,
            16,
            [5, 9, 14, 20],
            |step| word(5 * step + 1),
            |b, c, d| c ^ (d & (b ^ c)),
        );
        round(
            &mut words,
            32,
            [4, 11, 16, 23],
            |step| word(3 * step + 5),
            |b, c, d| b ^ c ^ d,
        );
        round(
            &mut words,
            48,
            [6, 10, 15, 21],
            |step| word(7 * step),
            |b, c, d| c ^ (b | !d),
        );
        for (sums, word) in state.iter_mut().zip(words) {
            sums[lane] = sums[lane].wrapping_add(word);
        }
    }
}

/// Runs the 16 steps from `first` on.
#[inline(always)]
fn round(
    words: &mut [u32; 4],
    first: usize,
    rotations: [u32; 4],
    message: impl Fn(usize) -> u32,
    mix: impl Fn(u32, u32, u32) -> u32,
) {
    for step in first..first + 16 {
        let [a, b, c, d] = *words;
        let sum = a
            .wrapping_add(SINES[step])
            .wrapping_add(message(step))
            .wrapping_add(mix(b, c, d));
        *words = [
            d,
            b.wrapping_add(sum.rotate_left(rotations[step % 4])),
            b,
            c,
        ];
    }
}

#[cfg(test)]
mod tests {
    use md5::{Digest, Md5};
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn digests_are_those_of_each_input_alone(inputs in vec(vec(any::<u8>(), 0..200), 0..20)) {
            let inputs = Vec::from_iter(inputs.iter().map(Vec::as_slice));
            let alone = inputs.iter().map(|input| <[u8; 16]>::from(Md5::digest(input)));
            prop_assert_eq!(digests(&inputs), Vec::from_iter(alone));
        }
    }
}
