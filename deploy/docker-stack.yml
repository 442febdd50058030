# A cluster on a Docker Swarm of at least three machines:
#
#   docker build -f deploy/Dockerfile -t registry.example/accord:0.7.0 .
#   docker push registry.example/accord:0.7.0
#   accord cluster init --data ./authority --tokens ./tokens
#   ACCORD_IMAGE=registry.example/accord:0.7.0 docker stack deploy -c deploy/docker-stack.yml accord
#
# See docs/howto/administration/containers.md, especially on sandboxes: Swarm services cannot create namespaces.

version: "3.9"

x-node: &node
  image: ${ACCORD_IMAGE:-accord:0.7.0}
  networks: [accord]
  stop_grace_period: 2m
  ulimits:
    nofile: 64000
  cap_drop: [ALL]

# Swarm lists a container under its service's DNS name only while it is healthy, and kills unhealthy ones.
# Judicators need that name to find each other before they are ready, and executors must not be killed.
x-unchecked: &unchecked
  healthcheck: {disable: true}

services:
  judicator:
    <<: [*node, *unchecked]
    command: node run judicator
    # A judicator is tied to the machine that holds its data: one per machine, named after it.
    hostname: "{{.Node.Hostname}}"
    environment:
      # Resolves to all tasks of this service, which bootstrap the cluster together.
      ACCORD_ETCD_DISCOVER: tasks.judicator
      ACCORD_ETCD_INITIAL_SIZE: 3
      ACCORD_NODE_AUTHORITY: /srv/authority
      # The strongest sandbox available without namespaces (Linux 6.1).
      ACCORD_JUDICATOR_MIN_ISOLATION: landlock
    secrets:
      - {source: ca.pem, target: /srv/authority/ca.pem, uid: "10001"}
      - {source: ca.key, target: /srv/authority/ca.key, uid: "10001", mode: 0400}
    volumes: [judicator:/var/lib/accord]
    deploy:
      replicas: 3
      # One address per task, and no virtual IP for the service.
      endpoint_mode: dnsrr
      placement:
        max_replicas_per_node: 1
        # Label the machines, so that another one does not automatically replace a dead one:
        # docker node update --label-add accord.judicator=true NODE
        constraints: [node.labels.accord.judicator == true]
      # Update the next judicator only after this one has recovered.
      update_config:
        parallelism: 1
        order: stop-first
        delay: 1m

  executor:
    <<: [*node, *unchecked]
    command: node run executor
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/executor
      ACCORD_NODE_JUDICATORS: tasks.judicator:7001
    secrets:
      - {source: executor, target: /srv/tokens/executor, uid: "10001", mode: 0400}
    deploy:
      replicas: 2

  gateway:
    <<: *node
    command: node run gateway
    # Longer than gateway.drain, the time that accepted requests get to finish.
    stop_grace_period: 11m
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/gateway
      ACCORD_NODE_JUDICATORS: tasks.judicator:7001
      ACCORD_GATEWAY_HOST: 0.0.0.0
    secrets:
      - {source: gateway, target: /srv/tokens/gateway, uid: "10001", mode: 0400}
    ports:
      - "7000:7000"
      - "5000:7000"
      - "${ACCORD_HTTP_PORT:-80}:7000"
    deploy:
      replicas: 2
      update_config:
        order: start-first

networks:
  accord:
    driver: overlay

volumes:
  judicator:

# Created by accord cluster init.
secrets:
  ca.pem: {file: ../authority/node/ca.pem}
  ca.key: {file: ../authority/node/ca.key}
  executor: {file: ../tokens/executor}
  gateway: {file: ../tokens/gateway}
