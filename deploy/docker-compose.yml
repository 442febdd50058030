# A cluster on one machine: 3 judicators, 2 executors, 1 gateway.
#
#   docker-compose up --detach
#   export ACCORD_TOKEN=$(docker-compose exec -T judicator-1 accord token create --user me --role admin)
#   curl -H "Authorization: Bearer $ACCORD_TOKEN" 'http://localhost:5000/execute?code=print(42)'
#
# docs/howto/administration/containers.md tells more. Needs Docker Compose 2.15 or newer.

name: accord

x-node: &node
  image: accord
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  # longer than the services of a node, and the programs that run, get to end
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
  # Before the first start: by what nodes know each other, and the tokens by which executors and gateways join.
  authority:
    <<: *node
    command: cluster init --data /srv/authority --tokens /srv/tokens
    restart: "no"
    healthcheck: {disable: true}
    volumes: [authority:/srv/authority, tokens:/srv/tokens]
  # Executors run untrusted code, and get to see no token but their own.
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

  # More: docker-compose up --detach --scale executor=5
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
    # Bubblewrap makes the sandboxes, as an ordinary user. For that it must be allowed to make namespaces, and to
    # mount a /proc of its own. seccomp.json is Docker's own profile with the six system calls that this takes.
    # Programs have a stricter filter of Accord's.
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
