# A three-node cluster on one machine, one container per node. Run from the repository root:
#   export WARREN_USER=admin WARREN_PASSWORD=SECRET
#   docker compose -f cluster-config/container/compose.yaml up --build
# The two variables create the first administrator, and warrenctl logs in with them. Without them,
# the only user is guest, who can log in only from inside a container.

name: warren

x-container: &container
  image: warren
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 60s
  ulimits:
    nofile: 1000000
  depends_on:
    certificates: {condition: service_completed_successfully}
  # The same for all nodes. Each is named after its host.
  environment:
    WARREN_CLUSTER_LISTEN: 0.0.0.0:7671
    WARREN_CLUSTER_PEERS: node1:7671,node2:7671,node3:7671
    WARREN_TLS_CA: certificates/ca.pem
    WARREN_TLS_CERTIFICATE: certificates/{node}.pem
    WARREN_TLS_KEY: certificates/{node}.key
    WARREN_DEFAULT_USER: ${WARREN_USER:-}
    WARREN_DEFAULT_PASSWORD: ${WARREN_PASSWORD:-}

services:
  # Creates or renews the node certificates, as the nodes' user. The CA's key stays in a
  # volume that no node mounts.
  certificates:
    <<: *container
    build:
      context: ../..
      dockerfile: cluster-config/container/Dockerfile
    pull_policy: build
    network_mode: none
    healthcheck: {disable: true}
    entrypoint:
      - sh
      - -ec
      - |
        warrenctl cert generate node1 node2 node3 --folder .
        cp ca.pem node*.pem node*.key /etc/warren/certificates
    volumes:
      - authority:/var/lib/warren
      - certificates:/etc/warren/certificates
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes:
      - node1:/var/lib/warren
      - certificates:/etc/warren/certificates:ro
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
    volumes:
      - node2:/var/lib/warren
      - certificates:/etc/warren/certificates:ro
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:5674:5672", "127.0.0.1:15674:15672"]
    volumes:
      - node3:/var/lib/warren
      - certificates:/etc/warren/certificates:ro

volumes:
  authority:
  certificates:
  node1:
  node2:
  node3:
