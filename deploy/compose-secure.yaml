# Locks the cluster of compose-cluster.yaml: clients need TLS and a login, and nodes authenticate each other. Start it
# with `docker-compose -f deploy/compose-cluster.yaml -f deploy/compose-secure.yaml up -d`. See docs/deploy.md.
#
# The secret file is in a volume. A Compose secret would keep its owner on the host, so the nodes' user could not read
# it, and the nodes would not see a rotation, because it replaces the file.
x-secure-node: &secure-node
  environment:
    DOHLE_SECRET_FILE: /run/dohle/cluster.secret
  volumes: ["secret:/run/dohle:ro"]
  depends_on:
    secret: {condition: service_completed_successfully}

services:
  # Creates the secret file. `docker-compose run --rm secret COMMAND cluster.secret` runs other `dohle secret` commands.
  secret:
    image: dohle
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint: [dohle, secret]
    command: [create, --if-not-exists, cluster.secret]
    # A new volume takes the owner of the image's directory, which is the nodes' user.
    volumes: ["secret:/var/lib/dohle"]
    network_mode: none
    healthcheck: {disable: true}
    # Docker would otherwise log the password that `client-properties` prints.
    logging: {driver: none}
  node-1: *secure-node
  node-2: *secure-node
  node-3: *secure-node

volumes:
  secret:
