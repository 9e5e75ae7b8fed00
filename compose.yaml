# Runs a complete cache in one container, without Rust on the host: `docker compose up`.
# Redis clients connect to 127.0.0.1:6378, and http://127.0.0.1:6380/ shows the pool.
# With S3 on port 9000 and a mirror on port 9001 (docs/guide/install.md):
#
#     INFINICACHE_BUCKETS=scratch INFINICACHE_MIRRORS=huggingface docker compose up
services:
  cache:
    build:
      context: .
      dockerfile: docker/cli.Dockerfile
    # 14 nodes of 256 MiB. `docker compose run --rm cache up --help` lists the other flags.
    command: [up, --bind, 0.0.0.0]
    # These come from your shell, or from the file .env.
    environment:
      - INFINICACHE_BUCKETS
      - INFINICACHE_MIRRORS
    # Set a password (docs/guide/access.md) and S3 keys before you publish these beyond this machine.
    ports:
      - 127.0.0.1:6378:6378
      - 127.0.0.1:6380:6380
      - 127.0.0.1:${INFINICACHE_S3_PORT:-9000}:9000
      - 127.0.0.1:${INFINICACHE_MIRROR_PORT:-9001}:9001
    stop_grace_period: 1m
