# The CSI plug-in: gives pods models as volumes. Its DaemonSet runs it as root, in order to mount.
#
#     docker build -f docker/csi.Dockerfile -t dev.local/infinicache-csi:0.6.0 .
#
# Both base images must have the same C library. Pin them by digest for a reproducible build.
ARG RUST_IMAGE=docker.io/library/rust:1.100-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,id=infinicache-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=infinicache-target,target=/src/target,sharing=locked \
    sh docker/build infinicache-csi --package infinicache-csi

FROM ${RUNTIME_IMAGE}
ARG VERSION=0.6.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="infinicache-csi" \
    org.opencontainers.image.description="CSI node plug-in of infinicache" \
    org.opencontainers.image.version="${VERSION}" \
    org.opencontainers.image.revision="${REVISION}" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/infinicache-csi /usr/local/bin/infinicache-csi
USER 65532:65532
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/infinicache-csi"]
