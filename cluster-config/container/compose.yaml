# A three-node cluster on one machine, one container per node. Run from the repository root:
#   cluster-config/make-certificates cluster-config/container/certificates node1 node2 node3
#   chmod 644 cluster-config/container/certificates/node*.key  # readable by the container user
#   docker compose -f cluster-config/container/compose.yaml up --build
# The guest user can log in only from inside a container, so create a user first:
#   docker compose -f cluster-config/container/compose.yaml exec node1 \
#     warrenctl user declare admin --tags administrator --new-password SECRET

name: warren

x-node: &node
  image: warren
  restart: on-failure
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 1000000
  healthcheck:
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/15672 && printf 'GET /api/health HTTP/1.0\r\n\r\n' >&3 && head -n 1 <&3 | grep -q ' 200 '
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 30s

services:
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: cluster-config/container/Dockerfile
    hostname: node1
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes:
      - node1:/var/lib/warren
      - ./node1.toml:/etc/warren/warren.toml:ro
      - ./certificates:/etc/warren/certificates:ro
  node2:
    <<: *node
    hostname: node2
    depends_on: [node1]
    ports: ["127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
    volumes:
      - node2:/var/lib/warren
      - ./node2.toml:/etc/warren/warren.toml:ro
      - ./certificates:/etc/warren/certificates:ro
  node3:
    <<: *node
    hostname: node3
    depends_on: [node1]
    ports: ["127.0.0.1:5674:5672", "127.0.0.1:15674:15672"]
    volumes:
      - node3:/var/lib/warren
      - ./node3.toml:/etc/warren/warren.toml:ro
      - ./certificates:/etc/warren/certificates:ro

volumes:
  node1:
  node2:
  node3:
