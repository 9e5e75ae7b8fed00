use std::time::Duration;

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

#[test]
fn sizes() {
    for (texts, bytes) in [
        (&["0", "0G"][..], 0),
        (&["7", "7B", "7 b", "7 bytes"], 7),
        (&["1k", "1K", "1kB", "1KB", "1e3", "1E+03"], 1_000),
        (&["1G", "1g", "1GB", "1000M", "1000m", "1e9"], 1_000_000_000),
        (&["1Gi", "1 GiB", "1GIB", "1gi", "1gb", "1Gb"], 1 << 30),
        (&["1.5Gi", "1536Mi", "1.50 gib"], 3 << 29),
        (&["300 mib", " 300\tMiB "], 300 << 20),
        (&["0.5Pi", ".5PiB", "512.Ti"], 1 << 49),
        (&["1.1Ki"], 1126),
        (&["18446744073709551615"], u64::MAX),
    ] {
        for text in texts {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text:?}");
        }
    }
    for text in [
        "", "MiB", "-1", "+1", ".", ".G", "1.5", "1.000", "1,5G", "1.2.3G", "1 gig", "1e", "1e-3",
        "1x", "1ib", "1G1M", "1 000", "１G",
    ] {
        assert_eq!(
            text.parse::<ByteSize>(),
            Err(ParseUnitError::Size),
            "{text:?}"
        );
    }
    for text in [
        "17179869184GiB",
        "18446744073709551616",
        "1e20",
        &"9".repeat(99),
    ] {
        assert_eq!(text.parse::<ByteSize>(), Err(ParseUnitError::TooLarge));
    }
}

#[test]
fn only_uppercase_decimal_units_differ_in_acl_rules() {
    let both = AmbiguousSize {
        decimal: 10_000_000_000,
        binary: 10 << 30,
    };
    assert_eq!(AmbiguousSize::of("10GB"), Some(both));
    assert!(AmbiguousSize::of("1 kB").is_some());
    for text in [
        "10", "10G", "10g", "10gb", "10Gi", "10GiB", "0GB", "1e9", "x",
    ] {
        assert_eq!(AmbiguousSize::of(text), None, "{text}");
    }
}

#[test]
fn sizes_are_printed_in_the_largest_exact_unit() {
    for text in ["0", "1000", "1KiB", "1536MiB", "2GiB", "1024TiB"] {
        assert_eq!(text.parse::<ByteSize>().unwrap().to_string(), text);
    }
}

#[test]
fn durations() {
    for (texts, millis) in [
        (&["250ms", "0.25s", "0.25", "250 MS"][..], 250),
        (&["20", "20s", "20 sec", " 20 Seconds "], 20_000),
        (&["5m", "5M", "5min", "5 minutes"], 300_000),
        (&["1h30m", "1h 30m", "1.5h", "30m1h", "1h30m0s"], 5_400_000),
        (&["1d", "24H", "1 day"], 86_400_000),
        (&["1w", "7d", "6d24h"], 604_800_000),
    ] {
        for text in texts {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(millis)),
                "{text:?}"
            );
        }
    }
    for text in [
        "", "s", "-1s", "1h30", "1 2", "1mo", "1y", "1,5h", "1:30", "1h,",
    ] {
        assert_eq!(
            parse_duration(text),
            Err(ParseUnitError::Duration),
            "{text:?}"
        );
    }
    for text in ["99999999999999h", "18446744073709551615", "36600d1ms"] {
        assert_eq!(
            parse_duration(text),
            Err(ParseUnitError::TooLong),
            "{text:?}"
        );
    }
    assert_eq!(parse_duration("0.5ms"), Err(ParseUnitError::TooPrecise));
}

#[test]
fn dates() {
    for text in [
        "2027-01-31T12:00:00Z",
        "2027-01-31t12:00:00z",
        "2027-01-31T12:00Z",
        "2027-01-31T12:00:00.000+00:00",
        "2027-01-31 12:00:00 UTC",
        "2027-01-31T14:00:00+02:00",
        "2027-01-31 17:30 +0530",
        "2027-01-31T04:00:00-08",
        "2027-02-01T01:00:00+13:00",
    ] {
        let date = parse_date(text).map(format_date);
        assert_eq!(date.as_deref(), Ok("2027-01-31T12:00:00Z"), "{text}");
    }
    for text in [
        "",
        "2027-01-31",
        "2027-01-31T12:00:00",
        "31/01/2027 12:00Z",
        "2027-02-30T12:00:00Z",
        "2027-01-31T12:00:00+24:00",
        "2027-01-31T12:00:00++2",
        "2027-01-31T12:00:00Z+02",
        "1970-01-01T00:00:00+01:00",
        "9999-12-31T23:59:59-01:00",
    ] {
        assert_eq!(parse_date(text), Err(ParseUnitError::Date), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn sizes_and_durations_round_trip(
        text in "([0-9]{0,21}(\\.[0-9]{0,20})? ?(|[kKMGPmshdwé]|i?B|ms|e[0-9]{1,2})){1,2}",
    ) {
        if let Ok(size) = text.parse::<ByteSize>() {
            prop_assert_eq!(size.to_string().parse(), Ok(size));
        }
        if let Ok(duration) = parse_duration(&text) {
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
    }

    #[test]
    fn dates_round_trip(
        text in "(1970|2028|9999)-(01|12)-(01|31)[T é][01][0-9]:[0-5]0(:[0-6]0(\\.[0-9]{0,12})?)?(Z|[+-][0-2é][0-9]:?[03]0)",
    ) {
        if let Ok(date) = parse_date(&text) {
            prop_assert_eq!(parse_date(&format_date(date)), Ok(date));
        }
    }
}
