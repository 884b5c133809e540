# Three nodes and two hosts that form a cluster by themselves. See docs/guides/compose-and-kubernetes.md.
name: stratavore

x-farm: &farm
  FARM_NODES: node-1 node-2 node-3

x-container: &container
  image: ${STRATAVORE_IMAGE:-localhost/stratavore:latest}
  restart: unless-stopped
  # Without one, podman's API kills a container at once.
  stop_grace_period: 30s
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-health: &health
  interval: 10s
  timeout: 10s
  start_period: 60s

x-node: &node
  <<: *container
  command: [node]
  environment: *farm
  read_only: true
  tmpfs: ["/tmp:mode=1777"]
  healthcheck:
    <<: *health
    test: [CMD, stratavore-start, health, node]

x-host: &host
  <<: *container
  command: [host]
  environment: *farm
  # Hosts stop before the nodes, so that they can still save their sessions.
  depends_on: [node-1, node-2, node-3]
  stop_grace_period: 70s
  healthcheck:
    <<: *health
    test: [CMD, stratavore-start, health, host]

services:
  node-1:
    <<: *node
    hostname: node-1
    ports: ["${STRATAVORE_PUBLISH:-127.0.0.1}:50051:50051", "${STRATAVORE_PUBLISH:-127.0.0.1}:50054:50054"]
    volumes: ["node-1:/data", "node-tokens:/boxes/nodes", "admin:/boxes/admin"]
  node-2:
    <<: *node
    hostname: node-2
    ports: ["${STRATAVORE_PUBLISH:-127.0.0.1}:50061:50051", "${STRATAVORE_PUBLISH:-127.0.0.1}:50064:50054"]
    volumes: ["node-2:/data", "node-tokens:/boxes/nodes"]
  node-3:
    <<: *node
    hostname: node-3
    ports: ["${STRATAVORE_PUBLISH:-127.0.0.1}:50071:50051", "${STRATAVORE_PUBLISH:-127.0.0.1}:50074:50054"]
    volumes: ["node-3:/data", "node-tokens:/boxes/nodes"]

  # Sessions can read whatever a host mounts: never give one the volumes admin or node-tokens.
  host-1:
    <<: *host
    hostname: host-1
    volumes: ["host-1:/data", "host-1-token:/boxes/hosts:ro"]
  host-2:
    <<: *host
    hostname: host-2
    volumes: ["host-2:/data", "host-2-token:/boxes/hosts:ro"]

  # Makes the tokens. It is healthy when all nodes and hosts are up.
  admin:
    <<: *container
    command: [admin]
    hostname: admin
    environment:
      <<: *farm
      FARM_HOSTS: host-1 host-2
      STRATAVORE_CONTEXT: /tmp/admin.yaml
      STRATAVORE_CLUSTER: node-1:50051,node-2:50051,node-3:50051
    read_only: true
    tmpfs: ["/tmp:mode=1777"]
    volumes:
      - admin:/boxes/admin
      - node-tokens:/boxes/nodes
      - host-1-token:/boxes/host-1
      - host-2-token:/boxes/host-2
    healthcheck:
      <<: *health
      test: [CMD, stratavore-start, health, admin]

volumes:
  node-1:
  node-2:
  node-3:
  host-1:
  host-2:
  admin:
  node-tokens:
  host-1-token:
  host-2-token:
