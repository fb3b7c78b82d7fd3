# A three-node cluster for failover tests. Start it with `docker-compose -f deploy/compose-cluster.yaml up -d`, then
# run `kcat -b localhost:9092,localhost:9192,localhost:9292 -L`. Other containers connect to node-1:19092 and so on.
x-node: &node
  image: dohle
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: on-failure
  healthcheck:
    interval: 1s

x-settings: &settings
  DOHLE_SEEDS: node-1:9093,node-2:9093,node-3:9093
  DOHLE_LISTENERS: HOST://:9092,DOCKER://:19092
  DOHLE_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,DOCKER:PLAINTEXT
  # A record is acknowledged only when at least two nodes have it, so it survives the loss of any one node.
  DOHLE_DEFAULT_REPLICATION_FACTOR: 3
  DOHLE_MIN_INSYNC_REPLICAS: 2

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      DOHLE_ADVERTISED_LISTENERS: HOST://localhost:9092,DOCKER://node-1:19092
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9094:9094"]
    volumes: ["data-1:/var/lib/dohle"]
  node-2:
    <<: *node
    environment:
      <<: *settings
      DOHLE_ADVERTISED_LISTENERS: HOST://localhost:9192,DOCKER://node-2:19092
    ports: ["127.0.0.1:9192:9092", "127.0.0.1:9194:9094"]
    volumes: ["data-2:/var/lib/dohle"]
  node-3:
    <<: *node
    environment:
      <<: *settings
      DOHLE_ADVERTISED_LISTENERS: HOST://localhost:9292,DOCKER://node-3:19092
    ports: ["127.0.0.1:9292:9092", "127.0.0.1:9294:9094"]
    volumes: ["data-3:/var/lib/dohle"]

volumes:
  data-1:
  data-2:
  data-3:
