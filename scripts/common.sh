# shellcheck shell=bash
# Sourced by the other scripts. Changes to the repository root and defines shared helpers.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
repository=$PWD

# The scripts expect cargo's output in target/.
export CARGO_TARGET_DIR=$PWD/target
# Tools and compiled third-party crates, shared by all checkouts. It is safe to delete.
export cache=${XDG_CACHE_HOME:-$HOME/.cache}/infinicache
# scripts/install-tools links this to its directory in the cache.
tools=$PWD/target/tools
export PATH=$tools/venv/bin:$tools/conda/bin:$PATH

VERSION=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
# Features of the released `infinicache` binary.
FEATURES=kubernetes,otlp
MATURIN=maturin==1.17.1
MANYLINUX=manylinux_2_28
PYTEST=pytest==9.2.0
export VERSION FEATURES MATURIN PYTEST
# The Python package's native module uses the stable ABI, and does not link to libpython.
export PYO3_BUILD_EXTENSION_MODULE=1
# Some environments set a timeout of decades, which overflows in the HTTP client of huggingface_hub.
export HF_HUB_ETAG_TIMEOUT=300

step() { printf '\n== %s (%ss)\n' "$*" "$SECONDS"; }

# Prints a short hash of standard input.
digest() { sha256sum | cut -c 1-16; }

fail() {
    echo "$0: $*" >&2
    exit 1
}

# Fails in a shallow clone.
require_history() {
    [ "$(git rev-parse --is-shallow-repository)" = false ] ||
        fail "this needs a git clone with its whole history: run git fetch --unshallow, or check out with fetch-depth: 0"
}

# Runs a command as root.
as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

# Prints the program, which is also the image name, of docker/$1.Dockerfile.
program_of() { if [ "$1" = cli ]; then echo infinicache; else echo "infinicache-$1"; fi; }

# Print the file names of the wheels for the architecture $1: the Python package, and the command.
wheel_of() { echo "infinicache-$VERSION-cp310-abi3-${MANYLINUX}_$1.whl"; }
command_wheel_of() { echo "infinicache_cli-$VERSION-py3-none-${MANYLINUX}_$1.whl"; }

# Prints the name that Debian and image registries have for the architecture $1.
image_architecture() {
    case $1 in
        x86_64) echo amd64 ;;
        aarch64) echo arm64 ;;
        *) fail "unsupported architecture $1: expected x86_64 or aarch64" ;;
    esac
}

# Sets `scratch` to a new directory, and cleans up at exit.
make_scratch() {
    scratch=$(mktemp -d)
    trap clean_up EXIT
}

# Stops background jobs and removes $scratch. After a failure, prints $scratch/log first.
clean_up() {
    [ $? = 0 ] || [ ! -f "$scratch/log" ] || cat "$scratch/log" >&2
    stop_jobs
    rm -rf "$scratch"
}

stop_jobs() {
    local pid
    for pid in $(jobs -p); do kill "$pid" 2>/dev/null || true; done
    wait
}

# Sets `ports` to $1 ports that stay reserved for this script's servers until it exits.
reserve_ports() {
    mapfile -t ports < <("$repository/scripts/reserve-ports" "$1" $$)
    [ "${#ports[@]}" = "$1" ] || fail "cannot reserve $1 ports"
}

# Waits up to a minute for the proxy whose admin port is $1. Other arguments are a prefix for curl.
wait_until_ready() {
    # The curl of RHEL 8 has no --retry-all-errors.
    local deadline=$((SECONDS + 60))
    until "${@:2}" curl --fail --silent --output /dev/null --max-time 5 --noproxy '*' "http://127.0.0.1:$1/readyz"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "the cache did not become ready"
        sleep 1
    done
}

# Stores and reads 50 MB in the cache at port $1. The other arguments are a command that runs
# `infinicache` with access to $scratch/data.
round_trip() {
    local server=127.0.0.1:$1 data=$scratch/data
    shift
    install -d -m 777 "$data"
    head -c 50000000 /dev/urandom >"$data/sent"
    rm -f "$data/received"
    timeout 300 "$@" put --server "$server" file "$data/sent"
    timeout 300 "$@" get --server "$server" file -o "$data/received"
    cmp "$data/sent" "$data/received"
    echo "round trip: $(wc -c <"$data/received") bytes are identical"
}

# Runs `up`, `put` and `get` with the command that the arguments give.
check_up() {
    local ports up
    reserve_ports 2
    "$@" --version
    "$@" up --port "${ports[0]}" --admin-port "${ports[1]}" &
    up=$!
    wait_until_ready "${ports[1]}"
    round_trip "${ports[0]}" "$@"
    kill "$up"
    wait "$up"
}
