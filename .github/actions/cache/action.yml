name: Cache
description: Keeps the directory of scripts/install-tools and scripts/cache-crates between runs

inputs:
  name:
    description: Tells apart the jobs that build different things
    required: true

runs:
  using: composite
  steps:
    # The scripts check their own keys, which also cover the compilers. This one decides when to upload.
    - uses: actions/cache@v6
      with:
        path: ~/.cache/infinicache
        key: ${{ inputs.name }}-${{ hashFiles('Cargo.*', 'scripts/cache-crates', 'scripts/common.sh', 'scripts/install-tools', 'tests/clients/*/requirements.txt', 'tests/clients/node/package-lock.json') }}
        restore-keys: ${{ inputs.name }}-
    - run: scripts/cache-crates restore
      shell: bash
