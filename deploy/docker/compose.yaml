# Three nodes of one shard: any one may fail.
#
#   MARRAM_PASSWORD=... docker compose -f deploy/docker/compose.yaml up -d
#   docker compose -f deploy/docker/compose.yaml exec node2 marram cluster status --connect node2:7379
#
# HAProxy gives them one address, for Redis's plain clients, HTTP, gRPC and marram.connect():
# marram://:PASSWORD@localhost on this machine, and @proxy inside the network `marram_default`.
# For other machines, change `ports`, and add this machine's name to MARRAM_ALLOWED_HOSTS.

name: marram

x-node: &node
  image: marram
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    - MARRAM_PASSWORD
    - MARRAM_ALLOWED_HOSTS=proxy
    # These nodes found the cluster together. One that has lost its volume joins the others again.
    - MARRAM_CLUSTER=node1,node2,node3
  cap_drop: [ALL]
  read_only: true
  security_opt: ["no-new-privileges:true"]

services:
  proxy:
    image: haproxy:3.0
    restart: unless-stopped
    stop_signal: SIGTERM  # the image's own signal waits until all clients have left
    cap_drop: [ALL]
    read_only: true
    security_opt: ["no-new-privileges:true"]
    volumes: ["../haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:7380:7380", "127.0.0.1:7382:7382"]
  node1:
    <<: *node
    hostname: node1
    command: [serve, --announce, node1]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    hostname: node2
    command: [serve, --announce, node2]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    hostname: node3
    command: [serve, --announce, node3]
    volumes: ["data3:/data"]

volumes:
  data1:
  data2:
  data3:
