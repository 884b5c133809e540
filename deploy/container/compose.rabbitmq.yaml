# Adds RabbitMQ to compose.yaml. See docs/guides/compose-and-kubernetes.md.
x-node: &node
  networks: [default, rabbitmq]
  environment:
    STRATAVORE_MESSAGING__RABBITMQ__HOST: rabbitmq
    # The connection stays on this machine, in a network of the nodes and the broker.
    STRATAVORE_MESSAGING__RABBITMQ__TLS: "false"
    STRATAVORE_RABBITMQ_PASSWORD: ${STRATAVORE_RABBITMQ_PASSWORD:?RabbitMQ needs a password, so set it in the file .env}

services:
  node-1: *node
  node-2: *node
  node-3: *node
  rabbitmq:
    image: ${RABBITMQ_IMAGE:-docker.io/library/rabbitmq:3}
    restart: unless-stopped
    stop_grace_period: 30s
    # RabbitMQ files its data under its host name.
    hostname: rabbitmq
    # Hosts, and so sessions, are not on this network.
    networks: [rabbitmq]
    ports: ["${STRATAVORE_PUBLISH:-127.0.0.1}:5672:5672"]
    environment:
      RABBITMQ_DEFAULT_USER: stratavore
      RABBITMQ_DEFAULT_PASS: ${STRATAVORE_RABBITMQ_PASSWORD:?RabbitMQ needs a password, so set it in the file .env}
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    healthcheck:
      # rabbitmq-diagnostics would start an Erlang machine each time, and race the server for its cookie file.
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/5672"]
      interval: 10s
      start_period: 120s

networks:
  rabbitmq:

volumes:
  rabbitmq:
