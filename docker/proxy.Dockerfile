# The proxy: serves Redis clients and manages the nodes.
#
#     docker build -f docker/proxy.Dockerfile -t dev.local/infinicache-proxy:0.6.0 .
#
# Both base images must have the same C library. The builder needs make, for jemalloc. Pin them by
# digest for a reproducible build.
ARG RUST_IMAGE=docker.io/library/rust:1.100-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

FROM ${RUST_IMAGE} AS build
# Allocator pages of 2^N bytes. The default works on any kernel: see docs/guide/install.md.
ARG JEMALLOC_SYS_WITH_LG_PAGE
WORKDIR /src
COPY . .
RUN --mount=type=cache,id=infinicache-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=infinicache-target,target=/src/target,sharing=locked \
    sh docker/build infinicache-proxy --package infinicache-proxy

FROM ${RUNTIME_IMAGE}
ARG VERSION=0.6.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="infinicache-proxy" \
    org.opencontainers.image.description="Redis server, pool and metadata of infinicache" \
    org.opencontainers.image.version="${VERSION}" \
    org.opencontainers.image.revision="${REVISION}" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/infinicache-proxy /usr/local/bin/infinicache-proxy
USER 65532:65532
# Redis clients, metrics and probes, nodes.
EXPOSE 6379 6380 6381
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/infinicache-proxy"]
