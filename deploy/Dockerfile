# Builds Dohle's image, for Compose, Kubernetes and Testcontainers. The targets differ in where the binary comes from.
#
#   docker build -f deploy/Dockerfile -t dohle .                        builds an optimised binary from source
#   docker build -f deploy/Dockerfile -t dohle --target finished .      uses the prebuilt target/release/dohle
#
# The base image needs the C library, libgcc, and bash for Testcontainers. A prebuilt binary needs a base image whose
# libc is at least as new as the one it was built with.
#
# Only the stage that compiles runs a command, so one machine can build a release for every architecture.
ARG BASE=debian:12-slim
ARG CERTIFICATES=buildpack-deps:bookworm-curl
ARG RUST=rust:1.100-bookworm

# The base image trusts no certificate authority, but a node must verify object stores and identity providers.
FROM ${CERTIFICATES} AS certificates

# The data directory is copied from this stage, which sets its owner without running mkdir or chown.
FROM scratch AS directories
WORKDIR /var/lib/dohle

FROM ${BASE} AS runtime
LABEL org.opencontainers.image.title="Dohle" \
    org.opencontainers.image.description="A Kafka-compatible broker cluster in one binary" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=directories --chown=65532:65532 /var/lib/ /var/lib/
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY deploy/kafka/run /etc/kafka/docker/run
COPY deploy/kafka/run /etc/confluent/docker/run
ENV PATH=/opt/dohle:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER 65532:65532
# Data is stored in the working directory unless log.dirs is set.
WORKDIR /var/lib/dohle
VOLUME /var/lib/dohle
# The ports for Kafka clients (9092), other nodes (9093), and administration and health probes (9094).
EXPOSE 9092 9093 9094
HEALTHCHECK --interval=5s --timeout=10s CMD ["dohle", "health"]
CMD ["dohle", "server"]

# Docker's legacy builder always runs the next two stages. The wildcards let them succeed when there is no binary.
FROM runtime AS finished
ARG BINARY=target/release/dohle
COPY LICENSE ${BINARY}* /opt/dohle/

# .ci/publish unpacks the binary and the licences of each architecture into a directory such as release-arm64.
FROM runtime AS published
ARG TARGETARCH
COPY LICENSE release-${TARGETARCH}* /opt/dohle/

FROM ${RUST} AS build
WORKDIR /dohle
COPY . .
RUN deploy/install.sh /usr/local

FROM runtime AS dohle
COPY --from=build /dohle/LICENSE /usr/local/bin/dohle /opt/dohle/
