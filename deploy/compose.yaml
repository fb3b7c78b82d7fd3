# A single node for development. Run `docker-compose -f deploy/compose.yaml up -d`, then `kcat -b localhost:9092 -L`.
services:
  dohle:
    image: dohle
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      # Clients on the host connect to localhost:9092. Containers in this Compose project connect to dohle:19092.
      DOHLE_LISTENERS: HOST://:9092,DOCKER://:19092
      DOHLE_ADVERTISED_LISTENERS: HOST://localhost:9092,DOCKER://dohle:19092
      DOHLE_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,DOCKER:PLAINTEXT
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9094:9094
    volumes:
      - data:/var/lib/dohle
    healthcheck:
      interval: 1s

volumes:
  data:
