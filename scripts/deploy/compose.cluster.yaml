# Three nodes on one host. docs/deployment.md has the commands that join them. Those are not run
# automatically, because a first node that has lost its volume would then start a second cluster.
name: corelog-cluster

x-node: &node
  extends: { file: service.yaml, service: broker }
  secrets: [root-password, cluster]

x-environment: &environment
  CORELOG_CLUSTER_LISTEN: 0.0.0.0:8100
  CORELOG_CLUSTER_SECRET_FILE: /run/secrets/cluster
  # The nodes share the host's CPUs and memory.
  CORELOG_SHARDS: 1

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      CORELOG_ADVERTISE: ${HOST_IP:-127.0.0.1}:8090
      CORELOG_CLUSTER_ADVERTISE: node1:8100
    ports: ["${HOST_IP:-127.0.0.1}:8090:8090", "127.0.0.1:9090:9090"]
    volumes: ["node1:/var/lib/corelog"]
  node2:
    <<: *node
    environment:
      <<: *environment
      CORELOG_ADVERTISE: ${HOST_IP:-127.0.0.1}:8091
      CORELOG_CLUSTER_ADVERTISE: node2:8100
    ports: ["${HOST_IP:-127.0.0.1}:8091:8090", "127.0.0.1:9091:9090"]
    volumes: ["node2:/var/lib/corelog"]
  node3:
    <<: *node
    environment:
      <<: *environment
      CORELOG_ADVERTISE: ${HOST_IP:-127.0.0.1}:8092
      CORELOG_CLUSTER_ADVERTISE: node3:8100
    ports: ["${HOST_IP:-127.0.0.1}:8092:8090", "127.0.0.1:9092:9090"]
    volumes: ["node3:/var/lib/corelog"]

secrets:
  root-password: { file: secrets/root-password }
  cluster: { file: secrets/cluster }

volumes:
  node1:
  node2:
  node3:
