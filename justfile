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

# Measure the figures of docs/reference/performance.md and benchmarks/README.md, except those of measure-hosts and measure-dlio; scaling and failover need root
measure: measure-bytes measure-valkey measure-origin measure-revalidation measure-s3 measure-caches measure-multipart measure-mirrors measure-python measure-saves measure-updates measure-mooncake measure-fills measure-files measure-write-back measure-encryption measure-eviction measure-disks

# Compare with Valkey: speed, memory and scaling; also failover times
measure-valkey *ARGUMENTS:
    [ -x target/valkey/bin/valkey-server ] || micromamba create -y -q -p "$PWD/target/valkey" -c conda-forge valkey-server=9.1
    cargo build --release --locked
    benchmarks/valkey target/release/infinicache {{ARGUMENTS}}

# Measure read-through from a slow origin
measure-origin *ARGUMENTS:
    cargo build --release --locked
    mkdir -p target/measured
    benchmarks/origin {{ARGUMENTS}} >target/measured/origin.md
    @cat target/measured/origin.md

# Measure what revalidation costs warm Parquet queries
measure-revalidation *ARGUMENTS: tools
    cargo build --release --locked
    target/tools/s3/bin/python benchmarks/revalidation target/release/infinicache {{ARGUMENTS}}

# Compare the S3 gateway with MinIO and nginx
measure-s3 *ARGUMENTS: tools
    [ -x target/nginx/usr/sbin/nginx ] || (mkdir -p target/nginx && cd target/nginx && apt-get download nginx && dpkg -x nginx_*.deb .)
    cargo build --release --locked
    benchmarks/s3 target/release/infinicache {{ARGUMENTS}}

# Compare encrypted links with plain ones, and with Valkey over TLS
measure-encryption *ARGUMENTS:
    [ -x target/valkey/bin/valkey-server ] || micromamba create -y -q -p "$PWD/target/valkey" -c conda-forge valkey-server=9.1
    cargo build --release --locked
    benchmarks/encryption target/release/infinicache {{ARGUMENTS}}

# Measure loads, saves and bulk transfers on 128 simulated hosts
measure-scale *ARGUMENTS:
    cargo run --profile simulation -p infinicache-sim --example scale -- {{ARGUMENTS}}

# Measure what the pods request during a bursty trace of model loads
measure-bursts *ARGUMENTS:
    cargo build --release --locked --features kubernetes
    cargo build --profile simulation --locked -p infinicache-sim --example scale
    benchmarks/bursts target/release/infinicache target/simulation/examples/scale {{ARGUMENTS}}

# Compare the CPU time for a GiB with plain TCP, and that of signed uploads with MinIO
measure-bytes *ARGUMENTS: tools
    cargo build --release --locked
    scripts/build-python --release
    benchmarks/loads/bytes target/release/infinicache {{ARGUMENTS}}

# Compare disk nodes with memory nodes and with fio
measure-disks *ARGUMENTS: tools
    cargo build --release --locked
    scripts/build-python --release
    benchmarks/loads/disks target/release/infinicache {{ARGUMENTS}}

# Run MLPerf Storage's DLIO, scaled down, against the S3 gateway and MinIO; benchmarks/dlio names the two checkouts
measure-dlio DLIO HARNESS *ARGUMENTS: tools
    target/tools/s3/bin/python -m venv --system-site-packages --without-pip target/dlio
    target/dlio/bin/python -m pip install --quiet --disable-pip-version-check -r benchmarks/dlio-requirements.txt
    cargo build --release --locked
    benchmarks/dlio target/release/infinicache {{DLIO}} {{HARNESS}} {{ARGUMENTS}}

[private]
rivals: tools
    target/tools/s3/bin/python -m pip install --quiet --upgrade --no-deps --target target/rivals -r benchmarks/requirements.txt
    cargo build --release --locked
    scripts/build-python --release

# Compare checkpoints with s3torchconnector and a local tmpfs
measure-saves *ARGUMENTS: rivals
    benchmarks/saves target/release/infinicache {{ARGUMENTS}}

# Compare weight updates with MinIO and the Run:ai streamer, and measure their delay and the cost of waiting
measure-updates *ARGUMENTS: tools
    cargo build --release --locked
    scripts/build-python --release
    target/tools/s3/bin/python benchmarks/updates target/release/infinicache {{ARGUMENTS}}

# Compare the Python package with Mooncake Store
measure-mooncake *ARGUMENTS: rivals
    PYTHONPATH="$PWD/target/python:$PWD/target/rivals" unshare --map-root-user --net sh -c 'ip link set lo up && target/tools/s3/bin/python benchmarks/mooncake-store target/release/infinicache {{ARGUMENTS}}'

# Compare cold reads with nginx's cache
measure-fills *ARGUMENTS:
    cargo build --release --locked
    benchmarks/fills target/release/infinicache {{ARGUMENTS}}

# Measure the CPU time of many small files
measure-files *ARGUMENTS:
    cargo build --release --locked
    scripts/build-python --release
    benchmarks/loads/files target/release/infinicache --package target/python {{ARGUMENTS}}

# Compare the Python package with the Rust library and the Run:ai model streamer
measure-python *ARGUMENTS: tools
    cargo build --release --locked
    scripts/build-python --release
    benchmarks/python target/release/infinicache {{ARGUMENTS}}

# Measure how soon a write-back bucket acknowledges a checkpoint, and how fast it flushes
measure-write-back *ARGUMENTS: tools
    cargo build --release --locked
    scripts/build-python --release
    benchmarks/write-back target/release/infinicache {{ARGUMENTS}}

# Compare an origin bucket with the caches of nginx and Varnish; needs nginx, varnishd and wrk
measure-caches *ARGUMENTS:
    cargo build --release --locked
    benchmarks/caches target/release/infinicache {{ARGUMENTS}}

# Load one model on 8 hosts with limited links; needs root and nginx
measure-hosts *ARGUMENTS: tools
    cargo build --release --locked
    sudo benchmarks/hosts target/release/infinicache {{ARGUMENTS}}

# Measure multipart uploads, and the leader's CPU time for cached pages
measure-multipart *ARGUMENTS: tools
    cargo build --release --locked
    mkdir -p target/measured
    benchmarks/multipart target/release/infinicache {{ARGUMENTS}} >target/measured/multipart.md
    @cat target/measured/multipart.md

# Compare the bytes fetched from an origin with the least possible, and memory-time with Valkey's
measure-eviction *ARGUMENTS:
    [ -x target/valkey/bin/valkey-server ] || micromamba create -y -q -p "$PWD/target/valkey" -c conda-forge valkey-server=9.1
    cargo build --release --locked
    benchmarks/eviction target/release/infinicache {{ARGUMENTS}}
    benchmarks/memory-time target/release/infinicache --valkey target/valkey/bin/valkey-server

# Measure the mirrors with huggingface_hub and skopeo
measure-mirrors *ARGUMENTS: tools
    cargo build --release --locked
    mkdir -p target/measured
    target/tools/venv/bin/python benchmarks/mirrors {{ARGUMENTS}} >target/measured/mirrors.md
    @cat target/measured/mirrors.md

# Upgrade the proxies from COMMIT to this tree under load, with --s3 also of S3 clients; needs root
rolling-update COMMIT *ARGUMENTS:
    rm -rf target/before && mkdir -p target/before && git archive {{COMMIT}} | tar -x -C target/before
    cd target/before && cargo build --release --locked
    cargo build --release --locked
    sudo benchmarks/failover target/release/infinicache --before target/before/target/release/infinicache --kinds resign --times 3 {{ARGUMENTS}}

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
