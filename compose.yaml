# Runs a complete cache in one container, without Rust on the host: `docker compose up`.
# Redis clients connect to 127.0.0.1:6378, and http://127.0.0.1:6380/ shows the pool.
services:
  cache:
    build:
      context: .
      dockerfile: docker/cli.Dockerfile
    # 14 nodes of 256 MiB. `docker compose run --rm cache up --help` lists the other flags.
    command: [up, --bind, 0.0.0.0]
    # Set a password (docs/guide/access.md) before you publish these beyond this machine.
    ports:
      - 127.0.0.1:6378:6378
      - 127.0.0.1:6380:6380
    stop_grace_period: 1m
