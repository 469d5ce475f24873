exchanges:
  - {name: orders, type: topic}
queues:
  - {name: billing}
bindings:
  - {source: orders, destination: billing, destination_type: queue, routing_key: "*.paid"}
