//! The inner loop of coding: dot products over GF(2^8), applied to entire units.
//!
//! The field's polynomial is 0x11d. The only operation is `dot`, in which each output is a weighted
//! sum of all inputs. It is *fused*: each input block is read once for several outputs, and outputs
//! are written but never read. This minimizes memory traffic and allows uninitialized outputs.
//!
//! - `portable`: runs on any CPU, and is the reference for the others.
//! - `fused`: the loop shared by the SIMD kernels, which differ in how they multiply:
//!   - `avx2`, `neon`: with two in-register lookups in the tables of `halves`.
//!   - `gfni`: with a bit matrix, using AVX2 or AVX-512.
//! - `check`: the self-test that a kernel must pass before it is used.
//! - `uninit`: uninitialized output buffers.
//!
//! A [`Kernel`] value proves that the CPU supports its instructions, so using it is safe. It has
//! also passed a self-test on this CPU, because the build machine may not have been able to run it.
//! [`Kernel::available`] lists the kernels that this machine can run. The tests compare each with
//! [`Kernel::SCALAR`], and that with another library. To add an instruction set, add a module like
//! `avx2`, an entry in `supported_kernels`, and its name in `tests/coding`.

mod check;
mod portable;
pub(crate) mod uninit;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod fused;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod halves;

#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(any(target_arch = "x86_64", test))]
mod gfni;
#[cfg(target_arch = "aarch64")]
mod neon;

use std::{fmt, sync::LazyLock};

use check::Answers;
use uninit::UninitBytes;

/// An implementation of the inner loop.
#[derive(Clone, Copy)]
pub struct Kernel {
    name: &'static str,
    dot: Dot,
}

/// A function of coefficients, inputs and outputs that writes every byte of the outputs.
///
/// # Safety
///
/// The CPU must support the instructions that the function was compiled for. [`Kernel::dot`] checks
/// the lengths.
type Dot = unsafe fn(&[u8], &[&[u8]], &mut [&mut UninitBytes]);

/// The kernels for this CPU.
static KERNELS: LazyLock<Checked> = LazyLock::new(|| Checked::new(&supported_kernels()));

impl Kernel {
    /// The portable kernel, which runs on any CPU and is the reference for the others.
    pub const SCALAR: Self = Self {
        name: "scalar",
        dot: portable::dot,
    };

    /// Returns all kernels that this machine can run, slowest first.
    ///
    /// Each has passed a self-test against [`SCALAR`](Self::SCALAR). The test runs once per process
    /// and takes a fraction of a millisecond.
    pub fn available() -> Vec<Self> {
        KERNELS.passed.clone()
    }

    /// Returns the kernels that the CPU supports but that failed their self-test. They are never
    /// used, and indicate a bug in this crate or the CPU.
    pub fn rejected() -> Vec<Self> {
        KERNELS.failed.clone()
    }

    /// Returns the fastest kernel that this machine can run.
    pub fn detect() -> Self {
        KERNELS.fastest()
    }

    /// Returns the kernel's name: `scalar`, `avx2`, `gfni-avx2`, `gfni-avx512` or `neon`.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Computes `outputs[r][i] = sum over c of coefficients[r * inputs.len() + c] * inputs[c][i]`.
    ///
    /// Initializes every byte of the outputs.
    ///
    /// # Panics
    ///
    /// If the slices differ in length, or there is not exactly one coefficient per pair of an
    /// output and an input.
    pub(crate) fn dot(
        self,
        coefficients: &[u8],
        inputs: &[&[u8]],
        outputs: &mut [&mut UninitBytes],
    ) {
        assert_eq!(coefficients.len(), inputs.len() * outputs.len());
        let Some(len) = outputs.first().map(|output| output.len()) else {
            return;
        };
        assert!(inputs.iter().all(|input| input.len() == len));
        assert!(outputs.iter().all(|output| output.len() == len));

        match inputs {
            [] => outputs
                .iter_mut()
                .flat_map(|output| output.iter_mut())
                .for_each(|byte| _ = byte.write(0)),
            // Replication.
            [input] if coefficients.iter().all(|&coefficient| coefficient == 1) => {
                for output in outputs {
                    output.write_copy_of_slice(input);
                }
            }
            _ => self.run(coefficients, inputs, outputs),
        }
    }

    #[allow(unsafe_code, reason = "calls functions that need CPU features")]
    fn run(self, coefficients: &[u8], inputs: &[&[u8]], outputs: &mut [&mut UninitBytes]) {
        // SAFETY: SIMD kernels are only created by `supported_kernels`, after feature detection.
        unsafe { (self.dot)(coefficients, inputs, outputs) }
    }
}

/// Returns the kernels whose instructions this CPU supports, slowest first.
fn supported_kernels() -> Vec<Kernel> {
    #[allow(unused_mut, reason = "there is only one kernel on some machines")]
    let mut kernels = vec![Kernel::SCALAR];
    #[allow(unused_mut, unused_variables, reason = "as above")]
    let mut push = |name, dot: Dot| kernels.push(Kernel { name, dot });
    #[cfg(target_arch = "x86_64")]
    {
        let avx2 = std::is_x86_feature_detected!("avx2");
        let gfni = std::is_x86_feature_detected!("gfni");
        if avx2 {
            push("avx2", avx2::dot);
        }
        if avx2 && gfni {
            push("gfni-avx2", gfni::avx2::dot);
        }
        if gfni && std::is_x86_feature_detected!("avx512f") {
            push("gfni-avx512", gfni::avx512::dot);
        }
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        push("neon", neon::dot);
    }
    kernels
}

/// Kernels, grouped by the result of their self-test.
struct Checked {
    passed: Vec<Kernel>,
    failed: Vec<Kernel>,
}

impl Checked {
    fn new(kernels: &[Kernel]) -> Self {
        let answers = Answers::new();
        let is_sound = |kernel: &&Kernel| {
            let dot = |coefficients: &[u8], inputs: &[&[u8]], outputs: &mut [&mut UninitBytes]| {
                kernel.run(coefficients, inputs, outputs);
            };
            **kernel == Kernel::SCALAR || answers.verify(dot)
        };
        let (sound, refused) = kernels.iter().partition(is_sound);
        Self {
            passed: sound,
            failed: refused,
        }
    }

    fn fastest(&self) -> Kernel {
        self.passed.last().copied().unwrap_or(Kernel::SCALAR)
    }
}

impl PartialEq for Kernel {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Kernel {}

impl fmt::Debug for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_kernels_pass_the_self_test() {
        assert_eq!(Kernel::available(), supported_kernels());
        assert_eq!(Kernel::rejected(), []);
    }

    #[test]
    fn faulty_kernel_is_rejected() {
        let wrong = Kernel {
            name: "wrong",
            dot: |coefficients, inputs, outputs| {
                portable::dot(coefficients, inputs, outputs);
                // Corrupt only the last byte of the last output, and only for long units.
                let output = outputs.last_mut().expect("at least one output");
                if output.len() > 300 {
                    output.last_mut().expect("the output is not empty").write(0);
                }
            },
        };
        let checked = Checked::new(&[Kernel::SCALAR, wrong]);
        assert_eq!(checked.fastest(), Kernel::SCALAR);
        assert_eq!(checked.passed, [Kernel::SCALAR]);
        assert_eq!(checked.failed, [wrong]);
    }
}
