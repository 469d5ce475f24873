# What somebody should look at. Each alert says what it means and what to do first.

groups:
  - name: warren
    rules:
      - alert: WarrenNodeDown
        expr: up{job="warren"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The other nodes serve on while a majority is up. Look at the node's log; `warrenctl cluster status` at another node shows what the cluster knows of it."

      - alert: WarrenNodeDoesNotRoute
        expr: warren_lease_held == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is up and routes nothing"
          description: "It has no contact to the majority, or has not caught up. Publishes to it are refused. Look at its links: warren_links, and UDP between the nodes."

      - alert: WarrenNoLeader
        expr: sum(warren_raft_is_leader) < 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader"
          description: "Nothing can be declared or changed, and nodes stop routing. A majority of the voters must be up and see each other."

      - alert: WarrenShardsWithoutLeader
        expr: warren_shard_groups_without_leader > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader of {{ $value }} shards"
          description: "The durable queues in them take and give no messages. `warrenctl ring show` tells where their replicas are."

      - alert: WarrenShardStopped
        expr: warren_shard_groups_stopped > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have stopped on {{ $labels.instance }}"
          description: "Its storage has failed: look at its log and its disk. The other replicas serve on."

      - alert: WarrenLinksMissing
        expr: warren_links < scalar(count(up{job="warren"})) - 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is linked with {{ $value }} nodes only"
          description: "Every node should have a link to each other one. A node is down, or UDP between them does not get through."

      - alert: WarrenQuorumCritical
        expr: sum(up{job="warren"}) <= floor(count(up{job="warren"}) / 2) + 1 and count(up{job="warren"}) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster loses its majority if one more node stops"
          description: "Stop no node now. Bring back those that are down."

      - alert: WarrenMemoryAlarm
        expr: rabbitmq_alarms_memory_used_watermark > 0
        labels: {severity: critical}
        annotations:
          summary: "Messages take too much memory of {{ $labels.instance }}: publishers are blocked on all nodes"
          description: "Consumers are too slow or missing. `warrenctl queue list --sort=-messages` shows where messages pile up."

      - alert: WarrenDiskAlarm
        expr: rabbitmq_alarms_free_disk_space_watermark > 0
        labels: {severity: critical}
        annotations:
          summary: "Too little disk space is free on {{ $labels.instance }}: publishers are blocked on all nodes"
          description: "Make room, or consume what lies in the queues. limits.disk_free_bytes_min says how much must be free."

      # A trend counts once there is half an hour of it: a new node fills its disk fastest at first.
      - alert: WarrenDiskSoonFull
        expr: rabbitmq_disk_space_available_bytes < 5 * rabbitmq_disk_space_available_limit_bytes or (predict_linear(rabbitmq_disk_space_available_bytes[1h], 6 * 3600) < 0 and rabbitmq_disk_space_available_bytes offset 30m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} gets full"
          description: "Little is free, or nothing will be within six hours at the rate of the last hour."

      - alert: WarrenFileDescriptorsScarce
        expr: rabbitmq_process_open_fds > 0.8 * rabbitmq_process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than four fifths of its file descriptors"
          description: "Each connection takes one. Raise LimitNOFILE, or find out who opens so many connections."

      - alert: WarrenOldMessages
        expr: warren_queue_oldest_message_age_seconds > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A message has waited for {{ $value | humanizeDuration }} in a queue of {{ $labels.instance }}"
          description: "`warrenctl queue list --sort -oldest_message_age_ms` names the queue first. Its consumers are gone or too slow, or it is paused."

      - alert: WarrenParkedMessages
        expr: warren_queue_messages_parked > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queues of {{ $labels.instance }} have {{ $value }} parked messages"
          description: "They died and had nowhere to go. `warrenctl health` names the queues, and `warrenctl queue parked QUEUE` shows, returns, moves or deletes the messages."

      - alert: WarrenDeadLettersStuck
        expr: min_over_time(warren_queue_messages_dead_lettering[10m]) > 1000 or (warren_queue_messages_dead_lettering > 0 and changes(warren_queue_messages_dead_lettering[10m]) == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Dead letters wait in queues of {{ $labels.instance }}"
          description: "A target is full or has no leader. Make room in it, or unbind it: then they are parked. A queue's field messages_dead_lettering shows where they wait."

      - alert: WarrenUnroutable
        expr: rate(rabbitmq_channel_messages_unroutable_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} publish what no queue takes"
          description: "Such messages are dropped. `warrenctl routing explain EXCHANGE KEY` says why a message goes nowhere."

      - alert: WarrenConnectionChurn
        expr: rate(rabbitmq_connections_opened_total[5m]) > 20
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Clients open {{ $value | humanize }} connections a second at {{ $labels.instance }}"
          description: "A connection is meant to stay. Some client opens one for each message, or fails and tries again."
