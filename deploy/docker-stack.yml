# A cluster on a Docker Swarm of at least three machines:
#
#   docker build -f deploy/Dockerfile -t registry.example/accord . && docker push registry.example/accord
#   accord cluster init --data ./authority --tokens ./tokens
#   ACCORD_IMAGE=registry.example/accord docker stack deploy -c deploy/docker-stack.yml accord
#
# docs/howto/administration/containers.md tells more, above all of the sandboxes: Swarm lets no service make namespaces.

version: "3.9"

x-node: &node
  image: ${ACCORD_IMAGE:-accord}
  networks: [accord]
  stop_grace_period: 2m
  ulimits:
    nofile: 64000
  cap_drop: [ALL]

# Swarm lists a container under the name of its service only while it is healthy, and kills one that is not.
# Judicators find each other by that name before they can work, and no executor is to be killed.
x-unchecked: &unchecked
  healthcheck: {disable: true}

services:
  judicator:
    <<: [*node, *unchecked]
    command: node judicator
    # A judicator belongs to its machine, where its data are: one on each, called after it.
    hostname: "{{.Node.Hostname}}"
    environment:
      # all addresses of this service; they begin the cluster together
      ACCORD_ETCD_DISCOVER: tasks.judicator
      ACCORD_ETCD_INITIAL_SIZE: 3
      ACCORD_NODE_AUTHORITY: /srv/authority
      # the best sandbox that there is without namespaces (Linux 6.12)
      ACCORD_JUDICATOR_MIN_ISOLATION: landlock
    secrets:
      - {source: ca.pem, target: /srv/authority/ca.pem, uid: "10001"}
      - {source: ca.key, target: /srv/authority/ca.key, uid: "10001", mode: 0400}
    volumes: [judicator:/var/lib/accord]
    deploy:
      replicas: 3
      # an address of its own each, and none for the service as a whole
      endpoint_mode: dnsrr
      placement:
        max_replicas_per_node: 1
        # name the machines, so that no other takes a dead one's place by itself:
        # docker node update --label-add accord.judicator=true NODE
        constraints: [node.labels.accord.judicator == true]
      # the next one when this one surely works again
      update_config:
        parallelism: 1
        order: stop-first
        delay: 1m

  executor:
    <<: [*node, *unchecked]
    command: node executor
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/executor
      ACCORD_NODE_JUDICATORS: tasks.judicator:7001
    secrets:
      - {source: executor, target: /srv/tokens/executor, uid: "10001", mode: 0400}
    deploy:
      replicas: 2

  gateway:
    <<: *node
    command: node gateway
    environment:
      ACCORD_NODE_JOIN: /srv/tokens/gateway
      ACCORD_NODE_JUDICATORS: tasks.judicator:7001
      # judicators may all have other addresses one day
      ACCORD_ETCD_DISCOVER: tasks.judicator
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

# what accord cluster init made
secrets:
  ca.pem: {file: ../authority/node/ca.pem}
  ca.key: {file: ../authority/node/ca.key}
  executor: {file: ../tokens/executor}
  gateway: {file: ../tokens/gateway}
