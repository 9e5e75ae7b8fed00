# The node: stores chunks. The image contains no proxy code.
#
#     docker build -f docker/node.Dockerfile -t dev.local/infinicache-node:0.6.0 .
#
# Both base images must have the same C library. The builder needs make, for jemalloc. Pin them by
# digest for a reproducible build.
ARG RUST_IMAGE=docker.io/library/rust:1.100-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

FROM ${RUST_IMAGE} AS build
# Allocator pages of 2^12 bytes. A kernel with larger pages needs 14 or 16: see docs/guide/install.md.
ARG JEMALLOC_SYS_WITH_LG_PAGE=12
WORKDIR /src
COPY . .
RUN --mount=type=cache,id=infinicache-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=infinicache-target,target=/src/target,sharing=locked \
    sh docker/build infinicache-node --package infinicache-node

FROM ${RUNTIME_IMAGE}
ARG VERSION=0.6.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="infinicache-node" \
    org.opencontainers.image.description="A cache node of infinicache" \
    org.opencontainers.image.version="${VERSION}" \
    org.opencontainers.image.revision="${REVISION}" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/infinicache-node /usr/local/bin/infinicache-node
USER 65532:65532
# Wake requests, direct links.
EXPOSE 8080 6382
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/infinicache-node"]
