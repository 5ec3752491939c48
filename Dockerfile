# syntax=docker/dockerfile:1

# rhio's image: the daemon, the operator, the C library, CA certificates and no shell.
# It needs Docker 23, Podman or buildah.
#
#   make image IMAGE=registry.example.org/rhio
#
# Without Docker or Podman, that writes an archive with the settings of the last stage (dev/kubernetes/kubelab/rhio_image.py).
#
# The platform is the machine's own. For several platforms each is built on a machine of its kind, as
# .github/workflows/release.yml does: emulation takes hours, and a cross compiler is one more thing to keep in step.

# The same as rust-version in Cargo.toml.
ARG RUST_VERSION=1.100

# The same Debian release as the runtime image below: what is linked here must find a C library there that is no older.
FROM rust:${RUST_VERSION}-slim-trixie AS build
WORKDIR /src
COPY . .
# The caches keep the dependencies between builds. Cargo compares modification times, so without `touch` it could take
# another checkout's cached crates for these. Naming the packages keeps out the features that test crates enable.
RUN --mount=type=cache,id=rhio-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=rhio-target,target=/target,sharing=locked \
    find . -type f -exec touch {} + && \
    cargo build --profile dist --locked --target-dir /target --package rhio --bin rhio --package rhio-operator --bin rhio-operator && \
    mkdir -p /image/bin /image/state && \
    cp /target/dist/rhio /target/dist/rhio-operator /image/bin/

# glibc, libgcc and CA certificates. Beside debian:trixie-slim it is a third of the size and has no shell and no package
# manager to keep up to date. musl would be smaller still; its allocator is slow with many threads. The tag moves with
# Debian's security updates, so that building again brings them.
FROM gcr.io/distroless/cc-debian13:nonroot
# Everything that rhio writes is below its working directory, unless the configuration says otherwise.
COPY --from=build --chown=65532:65532 /image/state /var/lib/rhio
COPY LICENSE /usr/share/doc/rhio/copyright
COPY --from=build --chown=0:0 /image/bin /usr/local/bin

# A number: Kubernetes can tell from a number that it is not root.
USER 65532:65532
WORKDIR /var/lib/rhio
# Makes /etc/rhio/config.yaml the last default, as in the original rhio's image.
ENV XDG_CONFIG_DIRS=/etc
# Other nodes; health, metrics and dashboard; the S3 gateway, if configured.
EXPOSE 9102/udp 3000/tcp 9300/tcp
# rhio is process 1: it handles the signal itself and starts no other processes, so it needs no init above it.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/rhio"]
# No HEALTHCHECK: Kubernetes ignores it and asks /livez and /readyz, and elsewhere it would have rhio restarted because
# NATS is away, which mends nothing.

# Last, because they change with every build.
ARG VERSION="dev"
ARG REVISION="unknown"
ARG CREATED="unknown"
ARG SOURCE="unknown"
LABEL org.opencontainers.image.title="rhio" \
      org.opencontainers.image.description="Replicates NATS JetStream subjects and S3 buckets between clusters, peer to peer and verified" \
      org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.source="${SOURCE}" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.created="${CREATED}"
