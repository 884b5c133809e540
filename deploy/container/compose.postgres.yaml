# Adds Postgres to compose.yaml. See docs/guides/compose-and-kubernetes.md.
x-node: &node
  networks: [default, postgres]
  environment:
    STRATAVORE_DATABASE__POSTGRESQL__HOST: postgres
    # The connection stays on this machine, in a network of the nodes and the server.
    STRATAVORE_DATABASE__POSTGRESQL__TLS: "off"
    STRATAVORE_DB_PASSWORD: ${STRATAVORE_DB_PASSWORD:?Postgres needs a password, so set it in the file .env}

services:
  node-1: *node
  node-2: *node
  node-3: *node
  postgres:
    image: ${POSTGRES_IMAGE:-docker.io/library/postgres:15}
    restart: unless-stopped
    stop_grace_period: 30s
    # Hosts, and so sessions, are not on this network.
    networks: [postgres]
    environment:
      POSTGRES_USER: stratavore
      POSTGRES_DB: stratavore_state
      POSTGRES_PASSWORD: ${STRATAVORE_DB_PASSWORD:?Postgres needs a password, so set it in the file .env}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, stratavore, --dbname, stratavore_state]
      interval: 10s
      start_period: 60s

networks:
  postgres:

volumes:
  postgres:
