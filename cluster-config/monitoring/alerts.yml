# Prometheus alerting rules for Warren. Each alert gives its meaning and the first step to take.
# The rules work with any job name, and with several clusters in one Prometheus.
#
# They read only /metrics, so that a job for /metrics/per-object raises no second alert: queue=""
# selects a node's total, and warren_links exists on no other route.
#
# The Prometheus Operator gives all endpoints of a ServiceMonitor the same job and instance, so joins
# also match `endpoint`. Alerts about a cluster keep `namespace`, by which an AlertmanagerConfig
# selects its alerts.

groups:
  - name: warren
    rules:
      # A target counts as a Warren node if it has reported Warren's metrics in the last week.
      - alert: WarrenNodeDown
        expr: up == 0 and on (job, instance, endpoint) last_over_time(warren_links[7d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "The other nodes keep serving while a majority is up. Check the node's log, and run `warrenctl cluster status` on another node to see its state."

      # Service discovery drops a pod that is Pending, so it has no `up` series.
      - alert: WarrenMembersDown
        expr: warren_ring_members - warren_ring_members_up > 0 and warren_raft_is_leader == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that {{ $value }} members of its cluster are down"
          description: "Run `warrenctl cluster status` to find them. On Kubernetes, look for pods that are Pending."

      # Fires if none of the targets that were in a cluster in the last week reports now. The last
      # term covers a Prometheus that has lost its history in the same outage.
      - alert: WarrenClusterDown
        expr: |
          group by (namespace, rabbitmq_cluster, rabbitmq_cluster_permanent_id) (
            last_over_time(rabbitmq_identity_info{rabbitmq_cluster_permanent_id!=""}[7d]) and on (job, instance, endpoint) last_over_time(warren_links[7d])
          )
          unless on (rabbitmq_cluster_permanent_id) (last_over_time(rabbitmq_identity_info[7d]) and on (job, instance, endpoint) warren_links)
          or on () absent(warren_links)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No Warren node{{ with $labels.rabbitmq_cluster }} of cluster {{ . }}{{ end }} reports metrics"
          description: "Check that the nodes run and that Prometheus lists them as targets. On Kubernetes, look for pods that are Pending. If you have retired the cluster, silence this alert for a week."

      - alert: WarrenNodeDoesNotRoute
        expr: warren_lease_held == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is up but not routing messages"
          description: "The node cannot reach a majority or has not caught up, so it refuses publishes. Check the warren_links metric and UDP connectivity between the nodes."

      - alert: WarrenNoLeader
        expr: |
          group by (namespace, rabbitmq_cluster, rabbitmq_cluster_permanent_id) (rabbitmq_identity_info and on (job, instance, endpoint) warren_raft_is_leader)
          unless on (rabbitmq_cluster, rabbitmq_cluster_permanent_id) (rabbitmq_identity_info and on (job, instance, endpoint) warren_raft_is_leader == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.rabbitmq_cluster }} has no leader"
          description: "Declarations and other changes fail, and nodes stop routing. Make sure that a majority of the voters are up and can reach each other."

      - alert: WarrenShardsWithoutLeader
        expr: warren_shard_groups_without_leader > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} shards without a leader"
          description: "Durable queues in these shards cannot accept or deliver messages. Run `warrenctl ring show` to find their replicas."

      - alert: WarrenShardStopped
        expr: warren_shard_groups_stopped > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have stopped on {{ $labels.instance }}"
          description: "The node's storage has failed. Check its log and its disk. The other replicas keep serving."

      - alert: WarrenDiskHung
        expr: warren_disk_hung == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is not responding"
          description: "Other nodes take over its shards if they have a majority. Check the node's volume and kernel log, and stop no other node."

      - alert: WarrenDataDiffers
        expr: warren_differing_states > 0
        labels: {severity: critical}
        annotations:
          summary: "Data on {{ $labels.instance }} differs from other nodes' data ({{ $labels.state }}, {{ $labels.verdict }})"
          description: "An outvoted node resyncs by itself once the cluster can do without it. Without a majority, nothing is discarded and an operator must decide. Run `warrenctl doctor`."

      - alert: WarrenLogDamaged
        expr: warren_log_entries_damaged > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged Raft log entries and has found no intact copy"
          description: "Check its disk, and start all nodes that are down. Keep its data directory."

      - alert: WarrenDataCorrupt
        expr: warren_data_corrupt > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data and cannot resync yet"
          description: "The node resyncs once all its peers are up and every queue has a quorum without it. Its log names the obstacle."

      - alert: WarrenDataQuarantined
        expr: warren_data_quarantined > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has quarantined unusable data"
          description: "Read damaged/reason.txt in its data directory, and run warrenctl doctor: the disk may be faulty, or the data may hold the only copy of some messages. Remove the damaged directory only once every queue is available and has all its replicas. Until then the node cannot recover by itself again."

      - alert: WarrenMessagesDamaged
        expr: warren_message_sources_damaged > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged messages and cannot repair them yet"
          description: "The affected queues wait for an intact copy. Start all nodes that are down, remove none, and run `warrenctl doctor`."

      - alert: WarrenMessagesRepaired
        expr: increase(warren_messages_repaired_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged messages from other replicas"
          description: "Nothing was lost, but the node's disk may be failing. Check the disk and the kernel log."

      - alert: WarrenLogEntriesQuarantined
        expr: warren_log_entries_quarantined > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost the messages of {{ $value }} log entries that had no other copy"
          description: "Later messages may be delivered again. Read the notes in chunks/set-aside in its data directory, check the disk, then remove that directory."

      - alert: WarrenMessagesQuarantined
        expr: warren_messages_quarantined > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has quarantined {{ $value }} messages that had no intact copy"
          description: "Read the notes in chunks/set-aside in its data directory, check the disk, then remove that directory."

      - alert: WarrenLinksMissing
        expr: warren_links < warren_ring_members - 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value }} peer connections"
          description: "Each node should be connected to every other node. Check whether a node is down or UDP traffic between nodes is blocked."

      - alert: WarrenQuorumCritical
        expr: warren_ring_members_up <= floor(warren_ring_members / 2) + 1 and warren_ring_members > 2 and warren_raft_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster will lose quorum if one more node stops"
          description: "Do not stop any more nodes. Restart the nodes that are down."

      - alert: WarrenMemoryAlarm
        expr: rabbitmq_alarms_memory_used_watermark > 0 and on (job, instance, endpoint) warren_links
        labels: {severity: critical}
        annotations:
          summary: "Memory alarm on {{ $labels.instance }}: the virtual hosts that hold most of it are blocked on all nodes"
          description: "Messages use too much memory because consumers are slow or missing. Run `warrenctl queue list --sort=-messages` to find the longest queues."

      - alert: WarrenDiskAlarm
        expr: rabbitmq_alarms_free_disk_space_watermark > 0 and on (job, instance, endpoint) warren_links
        labels: {severity: critical}
        annotations:
          summary: "Disk alarm on {{ $labels.instance }}: it stores no more messages"
          description: "Free disk space is below limits.disk_free_bytes_min. Publishers are blocked unless a majority of replicas has room. Free up space or consume queued messages."

      # The prediction applies only after 30 minutes of data, because disk usage grows fastest on a
      # new node.
      - alert: WarrenDiskSoonFull
        expr: (rabbitmq_disk_space_available_bytes < 5 * rabbitmq_disk_space_available_limit_bytes or (predict_linear(rabbitmq_disk_space_available_bytes[1h], 6 * 3600) < 0 and rabbitmq_disk_space_available_bytes offset 30m)) and on (job, instance, endpoint) warren_links
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up"
          description: "Free space is low, or will run out within six hours at the rate of the last hour. Free up space or consume queued messages."

      - alert: WarrenCertificateExpiresSoon
        expr: 0 < warren_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Renew it; `warrenctl cert generate NODE --folder CA_DIRECTORY` renews the certificates that it created. The node reloads the certificate when its file changes."

      - alert: WarrenCertificateExpired
        expr: warren_certificate_expiry_timestamp_seconds <= time()
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} has expired"
          description: "New TLS connections fail. Renew the certificate; `warrenctl cert generate NODE --folder CA_DIRECTORY` renews those that it created. The node reloads the certificate when its file changes."

      - alert: WarrenClockSkew
        expr: abs(warren_clock_offset_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster's time by {{ $value | humanizeDuration }}"
          description: "The node ignores its clock for TTLs, delays and retention. Synchronize it before a majority of the clocks is wrong."

      - alert: WarrenFileDescriptorsScarce
        expr: rabbitmq_process_open_fds > 0.8 * rabbitmq_process_max_fds and on (job, instance, endpoint) warren_links
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using more than 80% of its file descriptors"
          description: "Each connection uses one file descriptor. Raise LimitNOFILE, or find the client that opens too many connections."

      - alert: WarrenOldMessages
        expr: warren_queue_oldest_message_age_seconds{queue=""} > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A message has waited for {{ $value | humanizeDuration }} in a queue on {{ $labels.instance }}"
          description: "Run `warrenctl queue list --sort=-oldest_message_age_ms`; the affected queue is listed first. Its consumers are missing or too slow, unless the queue is paused or throttled by its delivery rate."

      - alert: WarrenParkedMessages
        expr: warren_queue_messages_parked{queue=""} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queues on {{ $labels.instance }} have {{ $value }} parked messages"
          description: "These messages were dead-lettered but could not be routed. Run `warrenctl doctor` to list the queues, and `warrenctl queue parked QUEUE` to show, return, move or delete the messages."

      - alert: WarrenDeadLettersStuck
        expr: min_over_time(warren_queue_messages_dead_lettering{queue=""}[10m]) > 1000 or (warren_queue_messages_dead_lettering{queue=""} > 0 and changes(warren_queue_messages_dead_lettering{queue=""}[10m]) == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Dead-lettering is stalled in queues on {{ $labels.instance }}"
          description: "A target queue is full or has no leader. Free up space in it, or unbind it so that the messages are parked. The queue field messages_dead_lettering shows which queues are affected."

      - alert: WarrenShovelFailed
        expr: rabbitmq_shovel_dynamic{status="terminated"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shovels on {{ $labels.instance }} have failed: {{ $value }}"
          description: >-
            {{ range printf "warren_forwarding_failure_info{instance=%q, kind='shovel'}" $labels.instance | query }}Shovel
            {{ .Labels.name }} in {{ .Labels.vhost }}, {{ .Labels.end }}: {{ .Labels.reason }}.
            {{ end }}Messages wait in the source. Run `warrenctl check links` for the causes.

      - alert: WarrenFederationLinkFailed
        expr: rabbitmq_federation_links{status="error"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Federation links on {{ $labels.instance }} have failed: {{ $value }}"
          description: >-
            {{ range printf "warren_forwarding_failure_info{instance=%q, kind!='shovel'}" $labels.instance | query }}Federated
            {{ .Labels.kind }} {{ .Labels.name }} in {{ .Labels.vhost }}, {{ .Labels.end }}: {{ .Labels.reason }}.
            {{ end }}Messages wait upstream. Run `warrenctl check links` for the causes.

      # Only the node that the follower asks has the metric, and it forgets it at a restart. The wait
      # covers a new follower's first report, which is zero.
      - alert: WarrenBackupStale
        expr: |
          group by (namespace, rabbitmq_cluster, rabbitmq_cluster_permanent_id) (rabbitmq_identity_info)
          and on (rabbitmq_cluster, rabbitmq_cluster_permanent_id)
          time() - max by (rabbitmq_cluster, rabbitmq_cluster_permanent_id) (
            last_over_time(rabbitmq_identity_info{rabbitmq_cluster_permanent_id!=""}[7d])
            * on (job, instance, endpoint) group_left () max by (job, instance, endpoint) (max_over_time(warren_backup_stored_timestamp_seconds[7d]))
          ) > 120
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup of cluster {{ $labels.rabbitmq_cluster }} has no recent complete instant"
          description: "Check that the follower runs, and see its log. If queues are unavailable, `warrenctl doctor` names them. If you have retired the backup, silence this alert for a week."

      - alert: WarrenUnroutable
        expr: rate(rabbitmq_channel_messages_unroutable_dropped_total[5m]) > 0 and on (job, instance, endpoint) warren_links
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} are publishing unroutable messages"
          description: "Unroutable messages are dropped. Run `warrenctl routing explain EXCHANGE KEY` to see why no binding matches."

      - alert: WarrenConnectionChurn
        expr: rate(rabbitmq_connections_opened_total[5m]) > 20 and on (job, instance, endpoint) warren_links
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Clients are opening {{ $value | humanize }} connections per second on {{ $labels.instance }}"
          description: "Connections should be long-lived. Look for a client that opens a connection per message, or that keeps failing and reconnecting."
