# Shorthands for what CONTRIBUTING.md and docs/development.md tell. `just` lists them.

_default:
    @just --list --unsorted

# All that a change has to pass
check:
    .ci/run

# Format, clippy and spelling, which take a minute once all is compiled
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --locked -- -D warnings
    cargo clippy --package infinicache --locked -- -D warnings
    typos

# Licences and sources of what is linked, and what is known of its faults
deny:
    cargo deny --workspace check

# Tests whose names contain FILTER
test FILTER="":
    cargo test --workspace --locked -- {{FILTER}}

# So many seeds of each kind in the simulation
seeds COUNT="1000":
    SIMULATION_COUNT={{COUNT}} cargo test -p infinicache-sim --test seeds nothing

# Replaces the proxies of an earlier commit by those of this tree, under load; it takes root
rolling-update COMMIT:
    rm -rf target/before && mkdir -p target/before && git archive {{COMMIT}} | tar -x -C target/before
    cd target/before && cargo build --release --locked
    cargo build --release --locked
    sudo tests/measure/failover target/release/infinicache --before target/before/target/release/infinicache --kinds resign --times 3

# A fuzz target for so many seconds
fuzz TARGET SECONDS="60":
    cargo +nightly fuzz run --fuzz-dir crates/fuzz {{TARGET}} -- -max_total_time={{SECONDS}}

# Each crate by itself: that it names all it needs
alone:
    for crate in crates/*/Cargo.toml; do [ "$crate" = crates/fuzz/Cargo.toml ] || cargo check --manifest-path "$crate" --locked || exit 1; done

# How much of the code the tests run
coverage:
    cargo llvm-cov --workspace --locked --html

# What CHANGELOG.md tells of a version
notes VERSION:
    @awk -v heading='## {{VERSION}}' 'index($0, "## ") == 1 { is_it = index($0, heading " ") == 1; next } is_it { print; found = 1 } END { exit !found }' CHANGELOG.md
