# A cluster on one machine: 3 judicators, 2 executors, 1 gateway.
#
#   docker compose up
#
# This builds the image, and prints a command with a token once the cluster works.
# See docs/howto/administration/containers.md. Requires Docker Compose 2.15 or newer.

name: accord

x-node: &node
  image: accord:0.7.0
  pull_policy: never
  restart: unless-stopped
  # Longer than the shutdown timeout of a node's services and running programs.
  stop_grace_period: 2m
  ulimits:
    nofile: 64000
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-judicator: &judicator
  <<: *node
  command: node run judicator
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
    # Only this service builds the image. Concurrent builds of one tag can fail.
    build:
      context: .
      dockerfile: deploy/Dockerfile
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

  # To add executors: docker compose up --detach --scale executor=5
  executor:
    <<: *node
    command: node run executor
    depends_on:
      executors-token: {condition: service_completed_successfully}
    environment:
      ACCORD_NODE_JOIN: /srv/executor/token
      ACCORD_NODE_JUDICATORS: *judicators
    # Each executor gets a volume of its own, because images cannot be unpacked on a container's file system.
    volumes: [executor:/srv/executor:ro, /var/lib/accord]
    deploy:
      replicas: 2
    # Bubblewrap creates sandboxes as an unprivileged user, so it must be allowed to create namespaces and to
    # mount its own /proc. seccomp.json is Docker's default profile plus the nine system calls that this needs.
    # Programs run under Accord's own, stricter filter.
    security_opt:
      - seccomp=deploy/seccomp.json
      - apparmor=unconfined
      - systempaths=unconfined
    # Only newuidmap and newgidmap get these, to give workspaces and autograders their users. They could not with
    # no-new-privileges. If you need neither feature, remove this line, and add that option above.
    cap_add: [SETUID, SETGID]

  gateway:
    <<: *node
    command: node run gateway
    # Longer than gateway.drain, the time that accepted requests get to finish.
    stop_grace_period: 11m
    depends_on: *founded
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/gateway
      ACCORD_NODE_JUDICATORS: *judicators
      ACCORD_GATEWAY_HOST: 0.0.0.0
      ACCORD_GATEWAY_DEBUG_HOST: 0.0.0.0
    volumes: [tokens:/srv/tokens:ro]
    ports:
      - "127.0.0.1:${ACCORD_HTTP_PORT:-5000}:7000"
      - "127.0.0.1:${ACCORD_DEBUG_PORT:-5001}:7002" # the debug service, for administrators

  # Creates a token, waits until a program can run, and prints how to run one.
  welcome:
    <<: *node
    depends_on: [judicator-1, gateway]
    restart: on-failure
    healthcheck: {disable: true}
    # A token is written directly to the store, which takes a judicator's keys and its local address.
    network_mode: service:judicator-1
    volumes: [judicator-1:/var/lib/accord, authority:/srv/authority:ro]
    environment: *first
    entrypoint: [tini, -g, --, sh, -ec]
    command:
      - |
        echo 'Waiting for the cluster, which takes about a minute.'
        until python3 -c 'import urllib.request as r; r.build_opener(r.ProxyHandler({})).open("http://gateway:7000/api/v1/ready", timeout=10)' 2>/dev/null &&
          token=$$(accord token create --user admin --role admin --expires 30d --note 'docker compose up')
        do
          # If judicator-1 restarts, this container loses its network until it restarts too. Docker tries
          # that only once, and fails if judicator-1 is not back yet.
          [ -e /sys/class/net/eth0 ] || { sleep 15; exit 1; }
          sleep 2
        done
        url=http://127.0.0.1:${ACCORD_HTTP_PORT:-5000}
        cat <<END
        Accord is at $$url, and its debug service at http://127.0.0.1:${ACCORD_DEBUG_PORT:-5001}.
        Run a program (in Windows PowerShell, type curl.exe):
          curl -H "Authorization: Bearer $$token" "$$url/execute?code=print(6*7)"
        The token is valid for 30 days, also on the website. For the accord command and the Python client:
          export ACCORD_URL=$$url ACCORD_TOKEN=$$token
        END

volumes:
  authority:
  tokens:
  executor:
  judicator-1:
  judicator-2:
  judicator-3:
