# Publishes a release for a tag such as v0.2.0, using the scripts in scripts/release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: echo "names=$(scripts/release/gate --list)" >>"$GITHUB_OUTPUT"

  # A job may run for six hours, so each part of the gate has its own.
  part:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.parts.outputs.names) }}
    container:
      image: rust:1.100-bookworm
      # buildah and the soak test mount file systems, and tests leave killed processes to be reaped.
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v7
        with:
          # The earlier releases are built from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory '*'
      - run: rustup component add clippy rustfmt
      - run: scripts/release/gate ${{ matrix.name }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: gate-${{ matrix.name }}
          path: target/gate
          overwrite: true

  gate:
    needs: part
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          pattern: gate-*
          merge-multiple: true
          path: target/gate
      - run: set -o pipefail && scripts/release/gate --report | tee -a "$GITHUB_STEP_SUMMARY"

  binaries:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # Linked against the runner's newer C library, the programs would not start on the systems below.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - run: scripts/release/notes "$GITHUB_REF_NAME"
      - run: scripts/release/binaries
      - run: apt-get update && apt-get install -y python3-venv
      - run: scripts/release/wheel
      # The artifacts are merged, so only one of them may have the source archive.
      - if: runner.arch == 'ARM64'
        run: rm target/dist/infinicache-[0-9]*.tar.gz
      - uses: actions/upload-artifact@v7
        with:
          name: binaries-${{ matrix.runner }}
          path: |
            target/dist
            target/programs

  systems:
    needs: binaries
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        system: ["debian:12", "ubuntu:22.04", registry.access.redhat.com/ubi9/ubi]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: binaries-${{ matrix.runner }}
          path: target
      - run: >-
          docker run --rm --init --volume "$PWD:/src:ro" "$SYSTEM" sh -c
          'if command -v apt-get; then apt-get update && apt-get install -y curl python3; else dnf install -y diffutils python3; fi
          && /src/scripts/release/check-archive'
        env:
          SYSTEM: ${{ matrix.system }}

  wheels:
    needs: binaries
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: binaries-${{ matrix.runner }}
          path: target
      - run: >-
          docker run --rm --init --volume "$PWD:/src:ro" redhat/ubi8 sh -c
          'dnf install -y diffutils python3.11 && /src/scripts/release/check-wheels python3.11'

  publish:
    needs: [gate, systems, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          pattern: binaries-*
          merge-multiple: true
          path: target
      - run: echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
      - run: scripts/release/manifests "$REGISTRY"
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: scripts/release/sbom
      - run: scripts/release/checksums
      - run: scripts/release/notes "$GITHUB_REF_NAME" >notes.md
      - run: echo "$GH_TOKEN" | buildah login --username "$GITHUB_ACTOR" --password-stdin "${REGISTRY%%/*}"
      - run: scripts/release/images "$REGISTRY" --push
      - run: echo "$GH_TOKEN" | helm registry login --username "$GITHUB_ACTOR" --password-stdin "${REGISTRY%%/*}"
      - run: helm push target/dist/*.tgz "oci://$REGISTRY/charts"
      - run: gh release create "$GITHUB_REF_NAME" --notes-file notes.md target/dist/*

  # PyPI allows one pending publisher for each environment of a workflow, so each project has its own.
  python-index:
    needs: publish
    strategy:
      fail-fast: false
      matrix:
        project: [infinicache, infinicache-cli]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: binaries-*
          merge-multiple: true
      # A digit follows the name only in wheels and source archives.
      - run: mkdir upload && mv dist/"${PROJECT//-/_}"-[0-9]* upload
        env:
          PROJECT: ${{ matrix.project }}
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: upload
          # Lets the job be repeated after it has uploaded some of the files.
          skip-existing: true
