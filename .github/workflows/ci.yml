name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run
          - scripts/install-tools && scripts/test-full fuzz image wheel
          - scripts/install-tools && scripts/test-full long simulation
          - scripts/lint default-features
    container:
      # Debian 12 has the Redis version that tests compare with.
      image: rust:1.100-bookworm
      # buildah mounts file systems, and tests leave killed processes to be reaped.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          # scripts/check-wheel needs the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - uses: ./.github/actions/cache
        with:
          name: check-${{ strategy.job-index }}
      - run: ${{ matrix.command }}
      - run: scripts/cache-crates save

  images:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      # Use the same base images as users.
      - run: >-
          sudo RUST_IMAGE=docker.io/library/rust:1.100-bookworm RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot
          COMPOSE="docker compose" scripts/check-images

  install:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      - run: scripts/check-install
