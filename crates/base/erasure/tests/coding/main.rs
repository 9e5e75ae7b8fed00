//! Checks that every kernel matches reed-solomon-erasure and recovers every tolerable loss.
//!
//! Each check is a test for each kernel. Those of a kernel that this CPU lacks are ignored, which the
//! standard harness can decide only at compile time.

use std::{iter, process::ExitCode};

use infinicache_erasure::{Code, Coder, Geometry, Kernel};
use libtest_mimic::{Arguments, Trial};
use proptest::{collection::vec, prelude::*};
use reed_solomon_erasure::galois_8::ReedSolomon;

/// The kernels of all architectures.
const KERNELS: [&str; 5] = ["scalar", "avx2", "gfni-avx2", "gfni-avx512", "neon"];

type Check = fn(Kernel);

const CHECKS: [(&str, Check); 7] = [
    (
        "parity_matches_the_reference_library",
        parity_matches_the_reference_library,
    ),
    (
        "unaligned_units_encode_correctly",
        unaligned_units_encode_correctly,
    ),
    (
        "any_k_chunks_rebuild_the_others",
        any_k_chunks_rebuild_the_others,
    ),
    (
        "every_tolerable_loss_is_recovered",
        every_tolerable_loss_is_recovered,
    ),
    ("chunk_order_does_not_matter", chunk_order_does_not_matter),
    (
        "widest_codes_encode_and_rebuild",
        widest_codes_encode_and_rebuild,
    ),
    (
        "replicas_rebuild_from_one_copy",
        replicas_rebuild_from_one_copy,
    ),
];

fn main() -> ExitCode {
    // A kernel that has failed its self-test must fail here too, instead of being ignored.
    let supported = [Kernel::available(), Kernel::rejected()].concat();
    for kernel in &supported {
        assert!(
            KERNELS.contains(&kernel.name()),
            "add {kernel:?} to KERNELS"
        );
    }
    let mut trials = Vec::new();
    for name in KERNELS {
        let kernel = supported.iter().copied().find(|it| it.name() == name);
        for (check_name, check) in CHECKS {
            let trial = Trial::test(format!("{name}::{check_name}"), move || {
                check(kernel.ok_or("this CPU lacks the kernel's instructions")?);
                Ok(())
            });
            trials.push(trial.with_ignored_flag(kernel.is_none()));
        }
    }
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// Returns cheap pseudorandom bytes.
fn noise(len: usize, seed: u64) -> Vec<u8> {
    iter::successors(Some(seed | 1), |x| {
        Some(x.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(9))
    })
    .skip(1)
    .map(|x| (x >> 56) as u8)
    .take(len)
    .collect()
}

fn slices(units: &[Vec<u8>]) -> Vec<&[u8]> {
    units.iter().map(Vec::as_slice).collect()
}

fn slices_mut(units: &mut [Vec<u8>]) -> Vec<&mut [u8]> {
    units.iter_mut().map(Vec::as_mut_slice).collect()
}

/// Returns the parity of `data`, computed into buffers prefilled with garbage.
fn parity(coder: &Coder, data: &[&[u8]]) -> Vec<Vec<u8>> {
    let longest = data.iter().map(|unit| unit.len()).max().unwrap();
    let mut parity = vec![vec![0xee; longest]; coder.code().parity()];
    coder.encode(data, &mut slices_mut(&mut parity));
    parity
}

/// Returns the reference library's parity for zero-padded `data`.
fn expected_parity(code: Code, data: &[&[u8]]) -> Vec<Vec<u8>> {
    let longest = data.iter().map(|unit| unit.len()).max().unwrap();
    let mut parity = vec![vec![0; longest]; code.parity()];
    if code.parity() > 0 && longest > 0 {
        let mut data: Vec<_> = data.iter().map(|unit| unit.to_vec()).collect();
        data.iter_mut().for_each(|unit| unit.resize(longest, 0));
        let reference = ReedSolomon::new(code.data(), code.parity()).unwrap();
        reference.encode_sep(&data, &mut parity).unwrap();
    }
    parity
}

/// Returns all units of one stripe of a pseudorandom object.
fn stripe(coder: &Coder, geometry: Geometry, stripe: u32) -> Vec<Vec<u8>> {
    let mut rest = &noise(geometry.stripe_len(stripe), u64::from(stripe))[..];
    let mut units = Vec::new();
    for chunk in 0..geometry.code().data() {
        let (unit, after) = rest.split_at(geometry.unit_len(stripe, chunk));
        units.push(unit.to_vec());
        rest = after;
    }
    let parity = parity(coder, &slices(&units));
    units.extend(parity);
    units
}

/// Asserts that the chunks `lost` of `units` can be rebuilt from the chunks `have`.
fn assert_rebuilt(coder: &Coder, units: &[Vec<u8>], have: &[usize], lost: &[usize]) {
    let reconstruction = coder.reconstruction(have, lost).unwrap();
    let given: Vec<_> = reconstruction
        .have()
        .iter()
        .map(|&chunk| &units[chunk][..])
        .collect();
    let mut out: Vec<_> = lost
        .iter()
        .map(|&chunk| vec![0xee; units[chunk].len()])
        .collect();
    reconstruction.run(&given, &mut slices_mut(&mut out));
    let lengths: Vec<_> = lost.iter().map(|&chunk| units[chunk].len()).collect();
    assert!(reconstruction.rebuild(&given, &lengths) == out);
    for (chunk, out) in reconstruction.missing().iter().zip(out) {
        assert!(
            out == units[*chunk],
            "chunk {chunk} of {} from {have:?}",
            coder.code()
        );
    }
}

fn codes() -> impl Strategy<Value = Code> {
    (1..=14usize, 0..=6usize).prop_map(|(data, parity)| Code::new(data, parity).unwrap())
}

/// Generates a code, data units of differing lengths, and an alignment offset.
fn ragged() -> impl Strategy<Value = (Code, Vec<Vec<u8>>, usize)> {
    let unit = (0..400usize, any::<u64>()).prop_map(|(len, seed)| noise(len, seed));
    codes().prop_flat_map(move |code| (Just(code), vec(unit.clone(), code.data()), 0..70usize))
}

fn parity_matches_the_reference_library(kernel: Kernel) {
    proptest!(|((code, units, skip) in ragged())| {
        let data: Vec<_> = units.iter().map(|unit| &unit[skip.min(unit.len())..]).collect();
        let expected = expected_parity(code, &data);
        let coder = Coder::with_kernel(code, kernel);
        prop_assert_eq!(&parity(&coder, &data), &expected);
        prop_assert_eq!(&coder.parity(&data), &expected);
    });
}

fn unaligned_units_encode_correctly(kernel: Kernel) {
    let lengths = prop_oneof![0..300usize, 4000..4200usize];
    proptest!(|(code in codes(), len in lengths, skip in 0..65usize, seed in any::<u64>())| {
        let bytes: Vec<_> = (0..code.data()).map(|i| noise(skip + i + len, seed ^ i as u64)).collect();
        let data: Vec<_> = bytes.iter().enumerate().map(|(i, unit)| &unit[skip + i..]).collect();
        let expected = expected_parity(code, &data);
        let mut buffer = vec![vec![0xee; skip + len + 64]; code.parity()];
        let mut out: Vec<_> = buffer.iter_mut().map(|buffer| &mut buffer[skip..skip + len]).collect();
        Coder::with_kernel(code, kernel).encode(&data, &mut out);
        for (buffer, expected) in buffer.iter().zip(&expected) {
            prop_assert_eq!(&buffer[skip..skip + len], &expected[..]);
            let around = buffer[..skip].iter().chain(&buffer[skip + len..]);
            prop_assert!(around.copied().all(|byte| byte == 0xee), "wrote outside the output");
        }
    });
}

fn any_k_chunks_rebuild_the_others(kernel: Kernel) {
    let sizes = prop_oneof![1..3000u64, 1..3_000_000u64];
    let orders = Just((0..20usize).collect::<Vec<_>>()).prop_shuffle();
    proptest!(|(code in codes(), size in sizes, shuffled in orders)| {
        let order: Vec<_> = shuffled.into_iter().filter(|&chunk| chunk < code.width()).collect();
        let (have, lost) = order.split_at(code.data());
        let geometry = Geometry::new(size, code);
        let coder = Coder::with_kernel(code, kernel);
        let last = stripe(&coder, geometry, geometry.stripes() - 1);
        assert_rebuilt(&coder, &last, have, lost);
    });
}

fn every_tolerable_loss_is_recovered(kernel: Kernel) {
    for code in ["10+2", "4+2", "1+2", "3+3"] {
        let code: Code = code.parse().unwrap();
        // Data units of three cache lines each, except for a short last one.
        let geometry = Geometry::new(192 * (code.data() as u64 - 1) + 17, code);
        let coder = Coder::with_kernel(code, kernel);
        let units = stripe(&coder, geometry, 0);
        for losses in 0_u32..1 << code.width() {
            if losses.count_ones() as usize > code.parity() {
                continue;
            }
            let (lost, have): (Vec<_>, Vec<_>) =
                (0..code.width()).partition(|chunk| losses >> chunk & 1 == 1);
            assert_rebuilt(&coder, &units, &have, &lost);
        }
    }
}

fn chunk_order_does_not_matter(kernel: Kernel) {
    let coder = Coder::with_kernel("4+2".parse().unwrap(), kernel);
    let units = stripe(&coder, Geometry::new(900, coder.code()), 0);
    assert_rebuilt(&coder, &units, &[5, 0, 4, 2], &[3, 1]);
    assert_rebuilt(&coder, &units, &[5, 0, 4, 2], &[1]);
    assert_rebuilt(&coder, &units, &[5, 4, 3, 2, 1], &[0]);
}

fn widest_codes_encode_and_rebuild(kernel: Kernel) {
    for (data, parity) in [(1, 254), (254, 1), (128, 127)] {
        let coder = Coder::with_kernel(Code::new(data, parity).unwrap(), kernel);
        let units = stripe(&coder, Geometry::new(data as u64 * 64, coder.code()), 0);
        assert_eq!(
            units[data..],
            expected_parity(coder.code(), &slices(&units[..data]))
        );
        let lost: Vec<_> = (0..data.min(parity)).collect();
        let have: Vec<_> = (lost.len()..data + parity).collect();
        assert_rebuilt(&coder, &units, &have, &lost);
    }
}

fn replicas_rebuild_from_one_copy(kernel: Kernel) {
    let coder = Coder::with_kernel("1+2".parse().unwrap(), kernel);
    assert_rebuilt(&coder, &vec![b"value".to_vec(); 3], &[2], &[0, 1]);
}
