# Adds MQTT, STOMP and their WebSockets to compose.yaml, on the ports of `cargo xtask cluster`:
#   docker compose -f cluster-config/container/compose.yaml \
#     -f cluster-config/container/compose.protocols.yaml up --build

x-listeners: &listeners
  WARREN_MQTT_LISTEN: 0.0.0.0:1883
  WARREN_STOMP_LISTEN: 0.0.0.0:61613
  WARREN_WEB_MQTT_LISTEN: 0.0.0.0:15675
  WARREN_WEB_STOMP_LISTEN: 0.0.0.0:15674

services:
  node1:
    environment: *listeners
    ports: ["127.0.0.1:1883:1883", "127.0.0.1:61613:61613", "127.0.0.1:15685:15675", "127.0.0.1:15695:15674"]
  node2:
    environment: *listeners
    ports: ["127.0.0.1:1884:1883", "127.0.0.1:61614:61613", "127.0.0.1:15686:15675", "127.0.0.1:15696:15674"]
  node3:
    environment: *listeners
    ports: ["127.0.0.1:1885:1883", "127.0.0.1:61615:61613", "127.0.0.1:15687:15675", "127.0.0.1:15697:15674"]
