# Longer runs than CI has time for, and checks whose result changes without a commit.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@just
      - run: just seeds 2000

  # Upgrades last week's build to this one, one proxy at a time.
  rolling-update:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: taiki-e/install-action@just
      - run: sudo apt-get update && sudo apt-get install -y redis-tools
      - run: just rolling-update "$(git rev-list -1 --before='1 week ago' HEAD)"

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-fuzz
      - run: rustup toolchain install nightly --profile minimal
      - run: for target in crates/testing/fuzz/fuzz_targets/*.rs; do just fuzz "$(basename "$target" .rs)" 600; done
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: inputs
          path: crates/testing/fuzz/artifacts

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-deny
      - run: just deny

  alone:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@just
      - run: just alone

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add llvm-tools
      - uses: taiki-e/install-action@v2
        with:
          tool: just,cargo-llvm-cov
      - run: just coverage
      - uses: actions/upload-artifact@v4
        with:
          name: coverage
          path: target/llvm-cov/html
