# Longer runs than CI has time for, and checks whose result changes without a commit.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each run draws new seeds, and prints the first. Together the jobs run every scenario.
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - 2000 --skip saves_ --skip s3_and_mirrors --skip surviving_a_host --skip link_encryption
          - 1000 s3_and_mirrors surviving_a_host link_encryption
          - 1000 saves_
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@just
      - run: just seeds ${{ matrix.arguments }}

  # The tests that `cargo test` ignores, those that skip without an old release, and real processes
  # under faults with a new seed.
  skipped:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        parts: [upgrade, peers simulation, "e2e -- faults::", soak]
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: echo "INFINICACHE_E2E_SEED=$GITHUB_RUN_ID" | tee -a "$GITHUB_ENV"
      - uses: ./.github/actions/cache
        with:
          name: nightly-${{ strategy.job-index }}
      - run: scripts/install-tools
      - run: scripts/test-full ${{ matrix.parts }}
      - run: scripts/cache-crates save

  # Upgrades last week's build to this one, one proxy at a time.
  rolling-update:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: taiki-e/install-action@just
      - run: sudo apt-get update && sudo apt-get install -y redis-tools
      - run: just rolling-update "$(git rev-list -1 --before='1 week ago' HEAD)"

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-fuzz
      - run: rustup toolchain install nightly --profile minimal
      - run: for target in crates/testing/fuzz/fuzz_targets/*.rs; do just fuzz "$(basename "$target" .rs)" 600; done
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: inputs
          path: crates/testing/fuzz/artifacts

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-deny
      - run: just deny

  alone:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@just
      - run: just alone

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add llvm-tools
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-llvm-cov
      - run: just coverage
      - uses: actions/upload-artifact@v7
        with:
          name: coverage
          path: target/llvm-cov/html
