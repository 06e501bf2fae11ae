# One broker. See docs/deployment.md.
name: corelog

services:
  broker:
    extends: { file: service.yaml, service: broker }
    environment:
      CORELOG_ADVERTISE: ${HOST_IP:-127.0.0.1}:8090
    ports: ["${HOST_IP:-127.0.0.1}:8090:8090", "127.0.0.1:9090:9090"]
    secrets: [root-password]
    volumes: ["data:/var/lib/corelog"]

secrets:
  root-password: { file: secrets/root-password }

volumes:
  data:
