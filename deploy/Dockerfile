# Dohle as an image, of any base that has the C and C++ libraries:
#
#   docker build -f deploy/Dockerfile -t dohle .                        from source, with an optimised build
#   docker build -f deploy/Dockerfile -t dohle --target finished .      of target/release/dohle
#   docker build -f deploy/Dockerfile -t dohle:kafka --build-arg BASE=debian:12-slim .
#
# The last one has a shell, and so can stand in for images of Kafka that are started by their scripts, as Testcontainers
# does it. A finished binary needs a base with a libc no older than that of the machine that built it.
ARG BASE=gcr.io/distroless/cc-debian12
ARG RUST=rust:1-bookworm

# A base without a shell cannot make a folder and give it away, but it can be given one.
FROM scratch AS folders
WORKDIR /var/lib/dohle

FROM ${BASE} AS runtime
LABEL org.opencontainers.image.title="Dohle" \
    org.opencontainers.image.description="A Kafka-compatible broker cluster in one binary" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=folders --chown=65532:65532 /var/lib/ /var/lib/
COPY deploy/kafka/run /etc/kafka/docker/run
COPY deploy/kafka/run /etc/confluent/docker/run
ENV PATH=/opt/dohle:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER 65532:65532
# Data lies in the working directory, unless log.dirs says where else.
WORKDIR /var/lib/dohle
VOLUME /var/lib/dohle
# Kafka's clients, other nodes, administrators and probes.
EXPOSE 9092 9093 9094
HEALTHCHECK --interval=5s --timeout=10s CMD ["dohle", "health"]
CMD ["dohle", "server"]

# Docker's old builder goes through this stage in any case: the star lets the binary be missing then.
FROM runtime AS finished
ARG BINARY=target/release/dohle
COPY LICENSE ${BINARY}* /opt/dohle/

FROM ${RUST} AS build
WORKDIR /dohle
COPY . .
RUN deploy/install.sh /usr/local

FROM runtime AS dohle
COPY --from=build /dohle/LICENSE /usr/local/bin/dohle /opt/dohle/
