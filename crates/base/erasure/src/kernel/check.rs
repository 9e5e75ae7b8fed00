//! The known-answer self-test that a kernel must pass on this CPU before it is used.
//!
//! The test suite only covers kernels that the test machine can run. A kernel that no test has
//! exercised must not run on user data unchecked.

use std::iter;

use super::{
    portable,
    uninit::{UninitBytes, as_uninit},
};

/// Lengths on both sides of the thresholds at which kernels switch code paths. The longest covers
/// two blocks of the widest kernel, then single vectors, then a partial vector.
const LENGTHS: [usize; 7] = [1, 17, 33, 63, 65, 273, 2 * 256 + 3 * 64 + 17];

/// Output counts that cover groups of two, three and four, and a remainder of one.
const OUTPUTS: [usize; 3] = [2, 3, 5];

/// Test cases, with the portable kernel's results as the expected outputs.
pub(super) struct Answers(Vec<Answer>);

struct Answer {
    coefficients: Vec<u8>,
    inputs: Vec<Vec<u8>>,
    outputs: Vec<Vec<u8>>,
}

impl Answers {
    /// Creates cases for every product of two bytes, and for all [`LENGTHS`] and [`OUTPUTS`].
    pub(super) fn new() -> Self {
        let all: Vec<u8> = (0..=255).collect();
        let products = Answer::new(all.clone(), vec![all]);
        let inputs = |length| (1..=3).map(|seed| noise(seed, length)).collect();
        let lengths = LENGTHS.iter().flat_map(|&length| {
            OUTPUTS.map(|outputs| Answer::new(noise(4, 3 * outputs), inputs(length)))
        });
        Self(iter::once(products).chain(lengths).collect())
    }

    /// Returns whether `dot` computes the expected outputs for all cases.
    pub(super) fn verify(&self, dot: impl Fn(&[u8], &[&[u8]], &mut [&mut UninitBytes])) -> bool {
        let same = |answer: &Answer| answer.compute_with(&dot) == answer.outputs;
        self.0.iter().all(same)
    }
}

impl Answer {
    fn new(coefficients: Vec<u8>, inputs: Vec<Vec<u8>>) -> Self {
        let mut answer = Self {
            coefficients,
            inputs,
            outputs: Vec::new(),
        };
        answer.outputs = answer.compute_with(portable::dot);
        answer
    }

    fn compute_with(&self, dot: impl Fn(&[u8], &[&[u8]], &mut [&mut UninitBytes])) -> Vec<Vec<u8>> {
        let outputs = self.coefficients.len() / self.inputs.len();
        let mut outputs = vec![vec![0xee; self.inputs[0].len()]; outputs];
        let mut buffers: Vec<&mut UninitBytes> =
            outputs.iter_mut().map(|output| as_uninit(output)).collect();
        let inputs: Vec<&[u8]> = self.inputs.iter().map(Vec::as_slice).collect();
        dot(&self.coefficients, &inputs, &mut buffers);
        outputs
    }
}

/// Returns pseudorandom bytes.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let next = |x: &u64| Some(x.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(9));
    iter::successors(Some(seed), next)
        .skip(2)
        .map(|x| (x >> 56) as u8)
        .take(length)
        .collect()
}
