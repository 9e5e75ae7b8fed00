use std::path::PathBuf;

use clap::CommandFactory;
use proptest::{prelude::*, test_runner::RngSeed};

use super::*;
use crate::{ByteSize, SecretSource};

#[derive(Parser)]
struct Flags {
    #[arg(long, env = "SIZE")]
    size: Option<ByteSize>,
    #[arg(long, env = "PORT")]
    port: Option<u16>,
    #[arg(long, env = "SWITCH")]
    switch: bool,
    #[arg(long, env = "CHOICE", value_parser = ["off", "CN"])]
    choice: Option<String>,
    #[arg(long, env = "LIST", value_delimiter = ',')]
    list: Vec<String>,
    #[arg(long, env = "FILE")]
    file: Option<PathBuf>,
    #[arg(long, env = "INFINICACHE_ACL_FILE")]
    acl_file: Option<PathBuf>,
    #[command(flatten)]
    secret: SecretSource,
}

fn cleaned(name: &str, value: &str) -> Option<String> {
    let variable = |wanted: &str| (wanted == name).then(|| value.to_owned());
    let changed = changes(&Flags::command(), variable).remove(name);
    changed.unwrap_or_else(|| variable(name))
}

#[test]
fn spellings_become_the_clean_value() {
    for (name, expected, values) in [
        (
            "SIZE",
            "1 GiB",
            &["\u{FEFF}1 GiB\r\n", " '1 GiB' ", "\"1 GiB\" # each"][..],
        ),
        ("PORT", "80", &["80\n", "\"80\"", "80\t# HTTP"]),
        ("SWITCH", "true", &["True", "YES\n", "'on'", "1"]),
        ("SWITCH", "false", &["FALSE", "no", "Off", "0 # for now"]),
        ("CHOICE", "CN", &["cn"]),
        ("CHOICE", "off", &["OFF", "false"]),
        ("FILE", "/a #1", &["\"/a #1\"\n"]),
        (
            "LIST",
            "a,b",
            &[
                "a, b,",
                "\"a,b\"",
                "\"a\",\"b\"",
                "a,\r\nb\r\n",
                "# one, two\na # first, best\n\nb\n",
            ],
        ),
    ] {
        for value in values {
            assert_eq!(cleaned(name, value).as_deref(), Some(expected), "{value:?}");
        }
    }
}

#[test]
fn secrets_and_values_without_a_valid_spelling_are_unchanged() {
    for (name, value) in [
        (SECRET, "\"a secret # in quotes\"\n"),
        ("LIST", "redis://:'a'#\"b\"@host"),
        ("LIST", "redis://:a # b@host,/disk #1"),
        ("FILE", "NO"),
        ("PORT", "off"),
        ("SWITCH", "maybe # later"),
    ] {
        assert_eq!(cleaned(name, value).as_deref(), Some(value));
    }
}

#[test]
fn blank_variables_are_unset_unless_they_restrict_access() {
    for blank in ["", " \r\n", "\"\"", "''\n"] {
        for name in ["SIZE", "SWITCH", "LIST", "FILE", SECRET] {
            assert_eq!(cleaned(name, blank), None, "{name}={blank:?}");
        }
        assert_eq!(cleaned("INFINICACHE_ACL_FILE", blank).as_deref(), Some(""));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each change restarts the program, so the changes must end.
    #[test]
    fn cleaning_ends(
        name in "SIZE|SWITCH|CHOICE|LIST|FILE",
        value in "([ \t\r\n,#'\"\u{FEFF}é]|1|On|cn){0,12}",
    ) {
        let steps = std::iter::successors(Some(value), |value| {
            cleaned(&name, value).filter(|next| next != value)
        });
        prop_assert!(steps.take(20).count() < 20);
    }
}
