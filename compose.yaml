# Three nodes on one machine, without TLS: docker compose up --wait
# Their HTTP ports are 8001 to 8003 of this machine's loopback, where the command line looks by default.
name: quorate

x-node: &node
  image: quorate
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    QUORATE_PODS: 3
    # The engine of a new cluster. 'kv-service engine switch' changes a running cluster.
    QUORATE_ENGINE: ${ENGINE:-raft}
    QUORATE_DATA_DIR: /var/lib/quorate/data
    QUORATE_LISTEN: 0.0.0.0:7001
    QUORATE_HTTP: 0.0.0.0:8001
    QUORATE_INSECURE: "true"
  healthcheck:
    # A linearizable read needs a quorum.
    test: [CMD, kv-service, scan, health-check, --endpoints, "127.0.0.1:8001"]
    interval: 5s
    start_period: 1m

services:
  quorate-0:
    <<: *node
    build: .
    command: --advertise quorate-0:7001
    ports: ["127.0.0.1:8001:8001"]
    volumes: ["data-0:/var/lib/quorate"]
  quorate-1:
    <<: *node
    command: --advertise quorate-1:7001
    ports: ["127.0.0.1:8002:8001"]
    volumes: ["data-1:/var/lib/quorate"]
  quorate-2:
    <<: *node
    command: --advertise quorate-2:7001
    ports: ["127.0.0.1:8003:8001"]
    volumes: ["data-2:/var/lib/quorate"]

volumes:
  data-0:
  data-1:
  data-2:
