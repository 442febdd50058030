# A cluster on one machine: 3 judicators, 2 executors, 1 gateway.
#
#   docker-compose up --detach
#   export ACCORD_TOKEN=$(docker-compose exec -T judicator-1 accord token create --user me --role admin)
#   curl -H "Authorization: Bearer $ACCORD_TOKEN" 'http://localhost:5000/execute?code=print(42)'
#
# See docs/howto/administration/containers.md. Requires Docker Compose 2.15 or newer.

name: accord

x-node: &node
  image: accord:0.3.0
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  # Longer than the shutdown timeout of a node's services and running programs.
  stop_grace_period: 2m
  ulimits:
    nofile: 64000
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-judicator: &judicator
  <<: *node
  command: node judicator
  depends_on: &founded
    authority: {condition: service_completed_successfully}
x-first: &first
  ACCORD_NODE_AUTHORITY: /srv/authority/node
  ACCORD_ETCD_MEMBERS: judicator-1=judicator-1:2380,judicator-2=judicator-2:2380,judicator-3=judicator-3:2380
x-judicators: &judicators judicator-1:7001,judicator-2:7001,judicator-3:7001

services:
  # Runs before the first start: creates the certificate authority and the executor and gateway join tokens.
  authority:
    <<: *node
    command: cluster init --data /srv/authority --tokens /srv/tokens
    restart: "no"
    healthcheck: {disable: true}
    volumes: [authority:/srv/authority, tokens:/srv/tokens]
  # Executors run untrusted code, so they see only their own token.
  executors-token:
    <<: *node
    entrypoint: [install, --mode=0400, /srv/tokens/executor, /srv/executor/token]
    command: []
    depends_on: *founded
    restart: "no"
    healthcheck: {disable: true}
    volumes: [tokens:/srv/tokens:ro, executor:/srv/executor]

  judicator-1:
    <<: *judicator
    hostname: judicator-1
    environment: *first
    volumes: [judicator-1:/var/lib/accord, authority:/srv/authority:ro]
  judicator-2:
    <<: *judicator
    hostname: judicator-2
    environment: *first
    volumes: [judicator-2:/var/lib/accord, authority:/srv/authority:ro]
  judicator-3:
    <<: *judicator
    hostname: judicator-3
    environment: *first
    volumes: [judicator-3:/var/lib/accord, authority:/srv/authority:ro]

  # To add executors: docker-compose up --detach --scale executor=5
  executor:
    <<: *node
    command: node executor
    depends_on:
      executors-token: {condition: service_completed_successfully}
    environment:
      ACCORD_NODE_JOIN: /srv/executor/token
      ACCORD_NODE_JUDICATORS: *judicators
    volumes: [executor:/srv/executor:ro]
    deploy:
      replicas: 2
    # Bubblewrap creates sandboxes as an unprivileged user, so it must be allowed to create namespaces and to
    # mount its own /proc. seccomp.json is Docker's default profile plus the six system calls that this needs.
    # Programs run under Accord's own, stricter filter.
    security_opt:
      - no-new-privileges
      - seccomp=seccomp.json
      - apparmor=unconfined
      - systempaths=unconfined

  gateway:
    <<: *node
    command: node gateway
    depends_on: *founded
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/gateway
      ACCORD_NODE_JUDICATORS: *judicators
      ACCORD_GATEWAY_HOST: 0.0.0.0
      ACCORD_GATEWAY_DEBUG_HOST: 0.0.0.0
    volumes: [tokens:/srv/tokens:ro]
    ports:
      - "7000:7000"
      - "5000:7000"
      - "5001:7002" # the debug service, for administrators
      - "${ACCORD_HTTP_PORT:-80}:7000"

volumes:
  authority:
  tokens:
  executor:
  judicator-1:
  judicator-2:
  judicator-3:
