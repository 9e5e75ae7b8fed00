use std::path::Path;

use infinicache_origin::unescape_path;
use infinicache_policy::KeyPolicy;
use proptest::{prelude::*, test_runner::RngSeed};

use super::*;
use crate::replica::ReplicaOptions;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: ReplicaOptions,
}

fn command() -> Command {
    let mut command = Line::command();
    command.build();
    command
}

fn arguments(text: &str) -> Result<Vec<String>, ConfigError> {
    let flags = file_flags(&command(), text)?;
    Ok(flags.into_iter().flat_map(|flag| flag.arguments).collect())
}

fn options(text: &str) -> Result<ReplicaOptions, ConfigError> {
    let words = ["proxy".to_owned()].into_iter().chain(arguments(text)?);
    Ok(Line::try_parse_from(words).unwrap().options)
}

#[test]
fn keys_and_tables_become_flags() {
    for (text, expected) in [
        ("# nothing yet\n", ""),
        (
            "---\nS3_Port: 1\n--data: 4 # four\n...",
            "--s3-port=1 --data=4",
        ),
        ("survive-host: Yes\nhold-wakes: off", "--survive-host"),
        ("predecessor: Dead", "--predecessor=dead"),
        (
            "{\"parity\": 1, \"peers\": [\"a:1\", \"b:2\"]}",
            "--parity=1 --peers=a:1 --peers=b:2",
        ),
        ("peers: a:1, b:2\npreload: []\nbucket:", "--peers=a:1,b:2"),
        ("policy-file: '/a b, #c'", "--policy-file=/a b, #c"),
        (
            "secret: 00001234567890123456",
            "--secret=00001234567890123456",
        ),
        ("bucket: a,ttl=1h", "--bucket=a,ttl=1h"),
        (
            "BUCKETS:\n  Scratch:\n  m: s3://M",
            "--bucket=scratch --bucket=m=s3://M",
        ),
        (
            "buckets:\n- a\n- survive: nodes\n  Write: Back\n  name: b\n  origin: /My Projects/a,b",
            "--bucket=a --bucket=b=/My%20Projects/a%2Cb,survive=nodes,write=Back",
        ),
        (
            "bucket:\n  a: {quota: 10 GiB, ttl: 1h 30m, until: 2099-01-31 14:00 +0200}",
            "--bucket=a,quota=10GiB,ttl=1h30m,until=2099-01-31T14:00+0200",
        ),
        (
            "mirrors:\n  huggingface:\n    allow: [a/*, b/*]\n    credentials-file: /a b,c",
            "--mirror=huggingface,allow=a/*,allow=b/*,credentials-file=/a%20b%2Cc",
        ),
        (
            "mirror:\n- {kind: oci, url: docker.io}\n- {kind: oci, url: ghcr.io, ttl: 1m}",
            "--mirror=oci=docker.io --mirror=oci=ghcr.io,ttl=1m",
        ),
    ] {
        assert_eq!(arguments(text).unwrap().join(" "), expected);
        options(text).unwrap();
    }
}

#[test]
fn errors_name_the_line_and_the_fix() {
    let bucket = "buckets:\n  a:\n    origin: s3://b\n";
    for (text, expected) in [
        (
            "data: 4\n\nparitu: 1",
            "3: unknown key \"paritu\": did you mean parity?",
        ),
        (
            "s3Port: 1",
            "1: unknown key \"s3port\": did you mean s3-port?",
        ),
        (
            "xyzzy: 1",
            "1: unknown key \"xyzzy\": expected the name of a flag",
        ),
        ("config: other.yaml", "1: unknown key \"config\""),
        ("data: 4\nDATA: 5", "2: \"data\" is already set in line 1"),
        (
            "bucket: a\nbuckets: b",
            "2: buckets: this is already set in line 1",
        ),
        ("\nbuffer-bytes: lots", "2: buffer-bytes: expected a size"),
        (
            "predecessor: alive",
            "1: predecessor: expected one of none, dead",
        ),
        (
            "survive-host: maybe",
            "1: survive-host: expected true or false",
        ),
        (
            "password-file:\ndata: 1",
            "1: password-file: expected a value",
        ),
        ("\n", "1: the file is empty"),
        ("data: [1, 2]", "1: data: expected one value"),
        (
            "data = 4\nparity = 1",
            "1: expected YAML lines of KEY: VALUE",
        ),
        ("data: 4\n parity: 1", "2: invalid YAML"),
        ("data: 4\n---\nparity: 1", "3: expected one YAML document"),
        (
            "data: &a 4\nparity: *a",
            "2: YAML aliases are not supported",
        ),
        ("secret: !env SECRET", "1: YAML tags are not supported"),
        ("store: /men\u{FFFD}", "1: invalid UTF-8"),
        (
            "data: [[[[[[[[[[1]]]]]]]]]]",
            "1: the values are nested too deeply",
        ),
        (
            "buckets:\n- origin: s3://b",
            "2: a bucket in a list requires the key name",
        ),
        (
            "buckets:\n  a: s3://b/c,write=back",
            "2: origin: the origin ends in",
        ),
        ("buckets:\n  a,b:", "2: bucket \"a,b\": expected a name"),
        (
            "buckets:\n  a:\n    origon: s3://b",
            "3: unknown key \"origon\": did you mean origin?",
        ),
        (
            &format!("{bucket}    writw: back\n    survive: nodes"),
            "4: bucket \"a\": unknown setting \"writw\" (did you mean write?)",
        ),
        (
            &format!("{bucket}    backlog: much\n    write: back"),
            "4: bucket \"a\": backlog: expected a size",
        ),
        (
            &format!("{bucket}    ttl: soon\n    quota: 1G"),
            "4: bucket \"a\": ttl \"soon\"",
        ),
        (
            &format!("{bucket}    ttl: 1h,write=back"),
            "4: ttl: expected one value",
        ),
        (
            &format!("{bucket}    ttl: 1 5m"),
            "4: ttl: expected one value",
        ),
        (
            "mirrors:\n  huggingface:\n    ttl: 1s\n    allpw: a/*",
            "4: mirror \"huggingface\": unknown setting \"allpw\"",
        ),
    ] {
        let error = arguments(text).expect_err(text).to_string();
        assert!(error.starts_with(expected), "{text}\n{error}");
    }
}

#[test]
fn errors_do_not_repeat_secrets() {
    for text in [
        "secret: [hidden]",
        "secret: \"hidden",
        "secret=hidden",
        "origin-proxy: ftp://me:hidden@h",
        "buckets:\n  a: {origin: 'http://h/?sig=hidden', ttl: soon}",
        "mirrors:\n  oci: https://me:hidden@r",
    ] {
        let error = arguments(text).expect_err(text).to_string();
        assert!(!error.contains("hidden"), "{error}");
    }
}

#[test]
fn flags_override_the_file() {
    let given = command().get_matches_from(["proxy", "--data=10", "--bucket=a"]);
    let flags = file_flags(&command(), "data: 4\nparity: 1\nbucket: [b, c]").unwrap();
    assert_eq!(
        Vec::from_iter(not_overridden(flags, &given)),
        ["--parity=1"]
    );
}

#[test]
fn every_flag_with_a_default_is_a_key() {
    let command = command();
    let mut count = 0;
    for flag in command.get_arguments() {
        if let (Some(name), [default]) = (flag.get_long(), flag.get_default_values()) {
            options(&format!("{name}: '{}'", default.display())).expect(name);
            count += 1;
        }
    }
    assert!(count > 50, "{count}");
}

#[test]
fn bucket_accepts_every_setting_that_a_policy_lists() {
    for unknown in ["unknown", "origin-unknown"] {
        let error = format!("{:#}", KeyPolicy::default().set(unknown, "1").unwrap_err());
        let (_, names) = error.split_once("expected ").unwrap();
        for name in names
            .replace(" or ", ", ")
            .split(", ")
            .filter(|it| *it != "origin-*")
        {
            let error = format!("a,{name}=1")
                .parse::<infinicache_s3::BucketSpec>()
                .err();
            assert!(
                error.is_none_or(|it| !it.to_string().contains("unknown")),
                "{name}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn paths_in_tables_reach_the_policy(path in "/no-such[x ,;=#%'\"?é2C\t]{0,8}/y") {
        let quoted = serde_json::to_string(&path).unwrap();
        let text = format!("buckets:\n  a:\n    origin: {quoted}\n    origin-token-file: {quoted}\n    ttl: 1");
        let mut config = options(&text).unwrap().proxy;
        // As a child of `up` gets it.
        let (_, buckets) = config.gateway.s3.environment().next().unwrap();
        let words = ["proxy".into(), "--bucket".into(), buckets];
        config = Line::parse_from::<_, OsString>(words).options.proxy;
        let policy = KeyPolicy::parse(&config.gateway.policies()[0]).unwrap();
        let file = unescape_path(policy.origin_settings.token_file.as_ref().unwrap());
        prop_assert_eq!(file, Path::new(&path));
        let origin = policy.origin.unwrap();
        let directory = origin.trim_start_matches("file://").trim_end_matches("/{key}");
        prop_assert!(directory == path || unescape_path(Path::new(directory)) == Path::new(&path));
    }

    #[test]
    fn any_text_gives_valid_flags_or_one_of_its_lines(
        text in "( {0,4}(- )?(data|buckets|mirror|peers|a|name|origin|ttl|oci|front-only): ?(1|a|yes|s3://b|\\[a, b\\]|\\{a: 1\\}|'|#|&x|)\n){0,5}",
    ) {
        if let Err(error) = options(&text) {
            prop_assert!((1..=text.lines().count() + 1).contains(&error.line));
        }
    }
}
