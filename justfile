# Shortcuts for the commands in CONTRIBUTING.md and docs/development.md. Run `just` to list them.

# The programs of `just tools`, such as cargo-nextest, unless they are installed already.
export PATH := env("PATH") + ":" + justfile_directory() / "target/tools/conda/bin"

_default:
    @just --list --unsorted

# Run CI's main job
check:
    .ci/run

# Install the programs that the other recipes need
tools:
    scripts/install-tools

# Formatting, clippy, rustdoc, spelling, licenses, scripts and workflows
lint: tools
    scripts/lint

# First tier, without doctests and with a timeout for each test; FILTERS select tests by name
test *FILTERS:
    cargo nextest run --workspace --locked {{FILTERS}}

# Unit tests of one CRATE, such as cache, without building the crates above it
test-crate CRATE *FILTERS:
    cargo nextest run --package {{ if CRATE == "cli" { "infinicache" } else { "infinicache-" + CRATE } }} --lib --locked {{FILTERS}}

# Second tier, or some PARTS of it: peers, e2e, python, fuzz, image, wheel, long, simulation, upgrade
test-full *PARTS: tools
    scripts/test-full {{PARTS}}

# Build all images with buildah, start a cache from them, and store and read 50 MB; needs root
images: tools
    scripts/check-images

# Build all images, and load them into a DESTINATION: kind, containerd, registry REGISTRY or directory PATH
load-images +DESTINATION:
    scripts/load-images {{DESTINATION}}

# Install from git and from the packages, and run `up`, `put` and `get` with each
check-install *CARGO_ARGUMENTS:
    scripts/check-install {{CARGO_ARGUMENTS}}

# Licenses, sources and security advisories of dependencies
deny:
    cargo deny --workspace check

# Simulate COUNT new seeds of each scenario, or those from SIMULATION_SEED on; FILTERS select tests
seeds COUNT="1000" *FILTERS:
    #!/usr/bin/env bash
    set -euo pipefail
    export SIMULATION_SEED=${SIMULATION_SEED:-$((RANDOM << 30 | RANDOM << 15))} SIMULATION_COUNT={{COUNT}}
    echo "SIMULATION_SEED=$SIMULATION_SEED SIMULATION_COUNT=$SIMULATION_COUNT"
    cargo test -p infinicache-sim --profile simulation --test seeds -- --include-ignored --skip same_seed {{FILTERS}}

# List the benchmarks, or with a NAME and its arguments, install and build what one needs and run it
[positional-arguments]
measure *ARGUMENTS:
    @benchmarks/measure "$@"

# Upgrade the proxies from COMMIT to this tree under load, with --s3 also of S3 clients; needs root
rolling-update COMMIT *ARGUMENTS:
    rm -rf target/before && mkdir -p target/before && git archive {{COMMIT}} | tar -x -C target/before
    cd target/before && cargo build --release --locked
    cargo build --release --locked
    sudo benchmarks/operations/failover target/release/infinicache --before target/before/target/release/infinicache --kinds resign --times 3 {{ARGUMENTS}}

# Run a fuzz target for SECONDS
fuzz TARGET SECONDS="60":
    # A cargo-fuzz that was built for musl would choose that target, where the sanitizer cannot link.
    cargo +nightly fuzz run --fuzz-dir crates/testing/fuzz --target "$(rustc --print host-tuple)" {{TARGET}} -- -max_total_time={{SECONDS}}

# Check that each crate builds with only the features that it declares
alone:
    for crate in crates/*/Cargo.toml crates/*/*/Cargo.toml; do [ "$crate" = crates/testing/fuzz/Cargo.toml ] || cargo check --manifest-path "$crate" --locked || exit 1; done

# Coverage of the first tier, and of the tests that need a real Redis or Kubernetes API server
coverage: tools
    PATH="$PWD/target/tools/conda/bin:$PATH" cargo llvm-cov --workspace --locked --html -- --include-ignored --skip gfni- --skip neon::

# Print the section of CHANGELOG.md for VERSION
notes VERSION:
    @scripts/release/notes v{{VERSION}}
