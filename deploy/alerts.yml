# Alert rules for Prometheus. docs/metrics.md has the setup, and docs/reference/metrics.md explains each metric.
# Use one job per cluster, whose name begins with "quorate".
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: Read the end of its log. Start it, or replace it if its disk is lost; see docs/operations.md.

      - alert: QuorateNoLeader
        expr: quorate_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: Check that a quorum of the voters runs, and that UDP passes between them.

      - alert: QuorateFrequentElections
        expr: changes(quorate_ballot_round[15m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen over 5 elections in 15 minutes"
          description: Look for slow disks, pauses and lost packets, or raise --election-timeout-ms.

      - alert: QuoratePeerUnreachable
        expr: quorate_peer_connected == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}"
          description: Check the peer's process, address and certificate, and the firewall.

      - alert: QuoratePeerLags
        expr: quorate_peer_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} lacks {{ $value }} entries"
          description: Check the peer's disk and link. Restart no other node until it has caught up.

      - alert: QuorateRequestsFail
        expr: >-
          sum by (job, instance) (rate(quorate_request_duration_seconds_count{outcome=~"limited|unavailable|unknown|error"}[5m]))
          / sum by (job, instance) (rate(quorate_request_duration_seconds_count[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests at {{ $labels.instance }} fail"
          description: Find the outcome on the dashboard; docs/reference/metrics.md has the remedy for each.

      - alert: QuorateSlowRequests
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(quorate_request_duration_seconds_bucket{operation=~"get|put|append|delete|txn"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of requests at {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: Compare it with fsync time, apply time and round trips.

      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of fsync at {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: Move other load off the disk, or use a faster one.

      - alert: QuorateStalled
        expr: quorate_stall_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.part }} of {{ $labels.instance }} makes no progress"
          description: Check the disk and the kernel's log. If the part is the engine, restart the node.

      - alert: QuorateDiskFillsUp
        expr: >-
          quorate_disk_available_bytes - quorate_disk_required_bytes
          < 0.2 * (quorate_disk_size_bytes - quorate_disk_required_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has filled over 80 % of its usable disk space"
          description: Enlarge the disk, or delete keys.

      - alert: QuorateQuotaFillsUp
        expr: quorate_quota_used_bytes > 0.8 * (quorate_quota_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its quota"
          description: Delete keys, or raise --quota-mb.

      - alert: QuorateIndexFillsUp
        expr: quorate_index_memory_bytes > 0.8 * (quorate_index_limit_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The key index of {{ $labels.instance }} uses over 80 % of its limit"
          description: Delete keys, or raise --index-memory-mb.

      - alert: QuorateLimitReached
        expr: rate(quorate_limit_reached_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps reaching its limit {{ $labels.limit }}"
          description: The line "limit reached" in its log has the remedy; see also docs/reference/limits.md.

      - alert: QuorateNoSpace
        expr: quorate_no_space == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes that add data"
          description: Delete keys, raise --quota-mb or --index-memory-mb, or enlarge the disk; see docs/failures.md.

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Get new files from your authority or with kv-service cert renew, and replace the old ones. The node reloads them. If that command warns about the authority, replace the authority; see docs/security.md.

      - alert: QuorateDamagedData
        expr: quorate_table_repairs_total + quorate_damaged_snapshots_total > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk"
          description: The node has replaced or deleted the data. Check its disk; a restart of the node clears this alert.

      - alert: QuorateSnapshotsFail
        expr: increase(quorate_failed_snapshots_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot take snapshots, so its log grows"
          description: The node's log names the reason. Check the free space of its disk.

      - alert: QuorateManySessions
        expr: quorate_sessions > 0.8 * 65536
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} counts {{ $value }} of at most 65,536 sessions"
          description: Find the client with kv-service session list, and end its sessions.

      - alert: QuorateManyOpenFiles
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) quorate_node_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its file descriptors"
          description: Close idle clients, or raise LimitNOFILE.
