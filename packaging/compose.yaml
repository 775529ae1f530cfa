# Three nodes that form one cluster, on one machine: docker compose -f packaging/compose.yaml up --build
#
# Clients connect to port 6379, 6380 or 6381 of this machine, with the password that this prints:
#   docker compose -f packaging/compose.yaml exec node1 cat /secrets/password
name: dstore

x-node: &node
  image: dstore
  restart: unless-stopped
  # A node hands leadership over before it stops.
  stop_grace_period: 60s
  ulimits:
    nofile: 65536
  depends_on:
    secrets:
      condition: service_completed_successfully
  command:
    - --requirepass-file=/secrets/password
    - --peers=node1:7379,node2:7379,node3:7379
    - --cluster-secret-file=/secrets/cluster
    - --behind-proxy
    - --memory-bytes-max=512MiB

services:
  # Draws the password of clients and the secret of the nodes, once.
  secrets:
    image: dstore
    build:
      context: ..
      dockerfile: packaging/Dockerfile
    entrypoint: ["bash", "-euc"]
    command:
      - |
        umask 077
        cd /secrets
        for file in password cluster; do
          [ -s "$$file" ] || head -c 32 /dev/urandom | base64 > "$$file"
        done
    healthcheck:
      disable: true
    volumes: ["secrets:/secrets"]

  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["node1:/data", "secrets:/secrets:ro"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["node2:/data", "secrets:/secrets:ro"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["node3:/data", "secrets:/secrets:ro"]

volumes:
  node1:
  node2:
  node3:
  secrets:
