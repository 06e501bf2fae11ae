# The settings that the brokers of compose.yaml and compose.cluster.yaml share.
services:
  broker:
    build:
      context: ../..
      dockerfile: scripts/deploy/Dockerfile
    restart: unless-stopped
    # Connections get 10 s to finish, and then the partitions are closed.
    stop_grace_period: 1m
    read_only: true
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges:true
      # To allow io_uring, create this file with allow-io-uring.jq:
      # - seccomp=seccomp.json
    ulimits:
      nofile: 65536
    environment:
      CORELOG_ROOT_PASSWORD_FILE: /run/secrets/root-password
      # The port is published on loopback. With HOST_IP, set CORELOG_TLS_CERT and CORELOG_TLS_KEY instead.
      CORELOG_ALLOW_PLAINTEXT: "true"
