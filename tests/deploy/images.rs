//! Checks the Dockerfiles against the workspace. `scripts/check-images` builds and runs the images.

use std::{fs, process::Command};

use crate::{outside, repository};

/// The Dockerfiles, and the program of each.
const IMAGES: [(&str, &str); 5] = [
    ("proxy", "infinicache-proxy"),
    ("node", "infinicache-node"),
    ("operator", "infinicache-operator"),
    ("csi", "infinicache-csi"),
    ("cli", "infinicache"),
];

/// Asserts that a Dockerfile contains `text`.
fn assert_contains(name: &str, text: &str) {
    let path = repository(&format!("docker/{name}.Dockerfile"));
    let file = fs::read_to_string(path).unwrap();
    assert!(file.contains(text), "{name}.Dockerfile lacks {text:?}");
}

#[test]
fn base_images_match_rust_and_debian_versions() {
    let rust = env!("CARGO_PKG_RUST_VERSION");
    for (name, _) in IMAGES {
        assert_contains(name, &format!("/rust:{rust}-bookworm\nARG RUNTIME_IMAGE="));
        assert_contains(name, "/cc-debian12:nonroot\n");
    }
}

#[test]
fn images_are_unprivileged_and_labeled() {
    for (name, program) in IMAGES {
        for text in [
            "\nUSER 65532:65532\n",
            "\nSTOPSIGNAL SIGTERM\n",
            concat!("\nARG VERSION=", env!("CARGO_PKG_VERSION"), "\n"),
            &format!("org.opencontainers.image.title=\"{program}\""),
            "org.opencontainers.image.version=\"${VERSION}\"",
            "org.opencontainers.image.revision=\"${REVISION}\"",
        ] {
            assert_contains(name, text);
        }
    }
}

#[test]
fn node_image_contains_no_proxy_code() {
    let mut tree = Command::new(env!("CARGO"));
    tree.args([
        "tree",
        "--locked",
        "--offline",
        "--package",
        "infinicache-node",
    ]);
    tree.args(["--edges", "normal,build", "--prefix", "none"])
        .current_dir(repository("."));
    let output = outside::run(&mut tree);
    assert!(output.status.success(), "{}", outside::output_text(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let ours: std::collections::BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| name.starts_with("infinicache"))
        .collect();
    let expected = [
        "infinicache-allocator",
        "infinicache-boxed",
        "infinicache-daemon",
        "infinicache-host",
        "infinicache-node",
        "infinicache-socket",
        "infinicache-wire",
        "infinicache-zero-copy",
    ];
    assert_eq!(ours.into_iter().collect::<Vec<_>>(), expected);
    for foreign in ["kube", "redis-protocol", "reed-solomon-erasure"] {
        assert!(
            !text
                .lines()
                .any(|line| line.starts_with(&format!("{foreign} "))),
            "{foreign}"
        );
    }
    assert_contains("node", " infinicache-node --package infinicache-node\n");
}
