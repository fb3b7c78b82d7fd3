# Builds a Dohle image. Any base image with the C and C++ runtime libraries works.
#
#   docker build -f deploy/Dockerfile -t dohle .                        builds an optimised binary from source
#   docker build -f deploy/Dockerfile -t dohle --target finished .      uses the prebuilt target/release/dohle
#   docker build -f deploy/Dockerfile -t dohle:kafka --build-arg BASE=debian:12-slim .
#
# The last image has a shell, so it can replace a Kafka image in tools that run Kafka's start scripts, such as
# Testcontainers. A prebuilt binary needs a base image whose libc is at least as new as the one it was built with.
ARG BASE=gcr.io/distroless/cc-debian12
ARG RUST=rust:1-bookworm

# A base image without a shell cannot run mkdir or chown, so the data directory is copied from this stage.
FROM scratch AS directories
WORKDIR /var/lib/dohle

FROM ${BASE} AS runtime
LABEL org.opencontainers.image.title="Dohle" \
    org.opencontainers.image.description="A Kafka-compatible broker cluster in one binary" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=directories --chown=65532:65532 /var/lib/ /var/lib/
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

# Docker's legacy builder always runs this stage. The wildcard lets it succeed when there is no prebuilt binary.
FROM runtime AS finished
ARG BINARY=target/release/dohle
COPY LICENSE ${BINARY}* /opt/dohle/

FROM ${RUST} AS build
WORKDIR /dohle
COPY . .
RUN deploy/install.sh /usr/local

FROM runtime AS dohle
COPY --from=build /dohle/LICENSE /usr/local/bin/dohle /opt/dohle/
