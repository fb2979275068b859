# Three nodes of one shard: any one may fail.
#
#   MARRAM_PASSWORD=... docker compose -f deploy/docker/compose.yaml up -d
#   docker compose -f deploy/docker/compose.yaml exec node2 marram cluster status --connect node2:7379
#
# Clients inside the network `marram_default` name all three: marram://:PASSWORD@node1,node2,node3.
# From outside they cannot follow the leader, whose name is known inside alone.

name: marram

x-node: &node
  image: marram
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped
  stop_grace_period: 60s
  cap_drop: [ALL]
  read_only: true
  security_opt: ["no-new-privileges:true"]

services:
  node1:
    <<: *node
    hostname: node1
    # If data1 is lost, replace new by node2:7381, or node1 would found an empty cluster.
    command: [serve, --cluster, new, --announce, node1]
    environment: [MARRAM_PASSWORD]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    hostname: node2
    command: [serve, --cluster, "node1:7381", --announce, node2]
    environment: [MARRAM_PASSWORD]
    volumes: ["data2:/data"]
    depends_on: {node1: {condition: service_healthy}}
  node3:
    <<: *node
    hostname: node3
    command: [serve, --cluster, "node1:7381", --announce, node3]
    environment: [MARRAM_PASSWORD]
    volumes: ["data3:/data"]
    depends_on: {node1: {condition: service_healthy}}

volumes:
  data1:
  data2:
  data3:
