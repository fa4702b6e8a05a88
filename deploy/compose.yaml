# A monitor and three keepers on one host, for evaluation:
#   export APP_PASSWORD=...
#   docker compose -f deploy/compose.yaml up --build --detach
#   psql 'postgres://app@127.0.0.1:54321,127.0.0.1:54322,127.0.0.1:54323/app?target_session_attrs=read-write'
#
# In production, run each service on a separate host, with the address of that host.
#
# The addresses are fixed, since pg_hba.conf contains them.
#
# The cluster's status: docker compose -f deploy/compose.yaml exec monitor pgtandem status

x-environment: &environment
  PGTANDEM_MONITOR: https://172.30.78.10:7432
  PGTANDEM_CONFIG: /run/pgtandem/keeper.toml
  PGTANDEM_PGDATA: /var/lib/pgtandem/data
  PGTANDEM_FORWARD_POSTGRES_LOG: "true"
  PGTANDEM_APP_USER: app
  PGTANDEM_APP_PASSWORD: ${APP_PASSWORD:?choose the password of the role app}
  # Only this host reaches the published ports.
  PGTANDEM_APP_FROM: all

x-keeper: &keeper
  image: pgtandem
  command: [pgtandem-keeper, run]
  depends_on:
    join:
      condition: service_completed_successfully
  restart: always
  # The longest time of a planned stop: the switchover and the checkpoint.
  stop_grace_period: 91s
  # Parallel queries of PostgreSQL use shared memory.
  shm_size: 256m
  healthcheck:
    test: [CMD, curl, --fail, --silent, --output, /dev/null, "http://127.0.0.1:8008/readiness"]
    interval: 5s
    timeout: 2s
    # The first copy of a large database may take long.
    start_period: 10m

services:
  monitor:
    image: pgtandem
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: [pgtandem-monitor, run]
    environment:
      PGTANDEM_DATA_DIR: /var/lib/pgtandem/monitor
      PGTANDEM_ADVERTISE: https://172.30.78.10:7432
    restart: always
    stop_grace_period: 70s
    healthcheck:
      test: [CMD, curl, --fail, --silent, --output, /dev/null, "http://127.0.0.1:7432/readyz"]
      interval: 5s
      timeout: 2s
      start_period: 1m
    ports: ["127.0.0.1:7432:7432"]
    volumes: ["monitor:/var/lib/pgtandem"]
    networks:
      pgtandem:
        ipv4_address: 172.30.78.10

  # Creates the token with which the keepers join, at the first start.
  join:
    image: pgtandem
    command:
      - sh
      - -euc
      - |
        umask 077
        cd /run/pgtandem
        test -e keeper.toml && exit
        token=$$(pgtandem token create)
        echo "join-token = $$token" > new
        sync new
        mv new keeper.toml
    depends_on:
      monitor:
        condition: service_healthy
    volumes: ["monitor:/var/lib/pgtandem", "join:/run/pgtandem"]
    network_mode: none

  node1:
    <<: *keeper
    environment:
      <<: *environment
      PGTANDEM_NAME: node1
      PGTANDEM_HOST: 172.30.78.11
    ports: ["127.0.0.1:54321:5432", "127.0.0.1:8001:8008"]
    volumes: ["node1:/var/lib/pgtandem", "join:/run/pgtandem:ro"]
    networks:
      pgtandem:
        ipv4_address: 172.30.78.11

  node2:
    <<: *keeper
    environment:
      <<: *environment
      PGTANDEM_NAME: node2
      PGTANDEM_HOST: 172.30.78.12
    ports: ["127.0.0.1:54322:5432", "127.0.0.1:8002:8008"]
    volumes: ["node2:/var/lib/pgtandem", "join:/run/pgtandem:ro"]
    networks:
      pgtandem:
        ipv4_address: 172.30.78.12

  node3:
    <<: *keeper
    environment:
      <<: *environment
      PGTANDEM_NAME: node3
      PGTANDEM_HOST: 172.30.78.13
    ports: ["127.0.0.1:54323:5432", "127.0.0.1:8003:8008"]
    volumes: ["node3:/var/lib/pgtandem", "join:/run/pgtandem:ro"]
    networks:
      pgtandem:
        ipv4_address: 172.30.78.13

volumes:
  monitor:
  join:
  node1:
  node2:
  node3:

networks:
  pgtandem:
    ipam:
      config:
        - subnet: 172.30.78.0/24
