# Recording rules and alerts. `runbook_url` is a path in this repository, and leads to the next step of the alert's
# finding. An alert without a finding has its own `next_step`. deploy/monitoring/rules.test.yml has a case that fires each
# alert, and one that does not.
#
# severity: page      clients suffer, or will within the hour
#           ticket    somebody should look within a day
#
# A single death, a rolling restart and a scale-up heal by themselves within seconds or minutes, and fire nothing.

groups:
  # What clients are promised. Change it here; the alerts follow.
  - name: zephyr-objectives
    rules:
      - record: zephyr:errors:budget  # Share of requests that may be answered with a 5xx status.
        expr: vector(0.001)
      - record: zephyr:slow:budget  # Share of requests that may take longer than 100 ms (`le="0.1"` below).
        expr: vector(0.01)

  # Shares of requests that failed or were slow, over the windows of the burn-rate alerts.
  - name: zephyr-requests
    rules:
      - record: zephyr:errors:ratio_rate5m
        expr: |
          (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other",code=~"5.."}[5m]))
            or 0 * sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[5m])))
          / (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[5m])) > 0)
      - record: zephyr:errors:ratio_rate30m
        expr: |
          (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other",code=~"5.."}[30m]))
            or 0 * sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[30m])))
          / (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[30m])) > 0)
      - record: zephyr:errors:ratio_rate1h
        expr: |
          (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other",code=~"5.."}[1h]))
            or 0 * sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[1h])))
          / (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[1h])) > 0)
      - record: zephyr:errors:ratio_rate6h
        expr: |
          (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other",code=~"5.."}[6h]))
            or 0 * sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[6h])))
          / (sum by (cluster) (rate(zephyr_requests_total{op!~"page|other"}[6h])) > 0)
      - record: zephyr:errors:increase1h
        expr: sum by (cluster) (increase(zephyr_requests_total{op!~"page|other",code=~"5.."}[1h]))
      - record: zephyr:slow:increase1h
        expr: |
          sum by (cluster) (increase(zephyr_request_duration_seconds_count{op=~"get|put|delete|incr|patch"}[1h]))
          - sum by (cluster) (increase(zephyr_request_duration_seconds_bucket{op=~"get|put|delete|incr|patch",le="0.1"}[1h]))
      - record: zephyr:slow:ratio_rate5m
        expr: |
          1 - sum by (cluster) (rate(zephyr_request_duration_seconds_bucket{op=~"get|put|delete|incr|patch",le="0.1"}[5m]))
          / (sum by (cluster) (rate(zephyr_request_duration_seconds_count{op=~"get|put|delete|incr|patch"}[5m])) > 0)
      - record: zephyr:slow:ratio_rate30m
        expr: |
          1 - sum by (cluster) (rate(zephyr_request_duration_seconds_bucket{op=~"get|put|delete|incr|patch",le="0.1"}[30m]))
          / (sum by (cluster) (rate(zephyr_request_duration_seconds_count{op=~"get|put|delete|incr|patch"}[30m])) > 0)
      - record: zephyr:slow:ratio_rate1h
        expr: |
          1 - sum by (cluster) (rate(zephyr_request_duration_seconds_bucket{op=~"get|put|delete|incr|patch",le="0.1"}[1h]))
          / (sum by (cluster) (rate(zephyr_request_duration_seconds_count{op=~"get|put|delete|incr|patch"}[1h])) > 0)
      - record: zephyr:slow:ratio_rate6h
        expr: |
          1 - sum by (cluster) (rate(zephyr_request_duration_seconds_bucket{op=~"get|put|delete|incr|patch",le="0.1"}[6h]))
          / (sum by (cluster) (rate(zephyr_request_duration_seconds_count{op=~"get|put|delete|incr|patch"}[6h])) > 0)

  # Users first. A budget of a month that burns 14.4 times too fast is gone in two days, 6 times too fast in five.
  # Ten requests are no reason to wake somebody, however large their share is in a quiet cluster.
  - name: zephyr-clients
    rules:
      - alert: ZephyrErrors
        expr: |
          (
            (zephyr:errors:ratio_rate5m > 14.4 * scalar(zephyr:errors:budget)
              and zephyr:errors:ratio_rate1h > 14.4 * scalar(zephyr:errors:budget))
            or (zephyr:errors:ratio_rate30m > 6 * scalar(zephyr:errors:budget)
              and zephyr:errors:ratio_rate6h > 6 * scalar(zephyr:errors:budget))
          ) and zephyr:errors:increase1h > 10
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Too many requests fail
          description: "{{ $value | humanizePercentage }} of the requests are answered with a 5xx status."
          runbook_url: docs/runbook.md#zephyrerrors
      - alert: ZephyrSlow
        expr: |
          (
            (zephyr:slow:ratio_rate5m > 14.4 * scalar(zephyr:slow:budget)
              and zephyr:slow:ratio_rate1h > 14.4 * scalar(zephyr:slow:budget))
            or (zephyr:slow:ratio_rate30m > 6 * scalar(zephyr:slow:budget)
              and zephyr:slow:ratio_rate6h > 6 * scalar(zephyr:slow:budget))
          ) and zephyr:slow:increase1h > 10
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Too many requests are slow
          description: "{{ $value | humanizePercentage }} of the requests take longer than 100 ms."
          runbook_url: docs/runbook.md#zephyrslow
      # An absolute rate, because all requests of one small application are a tiny share of a busy cluster's.
      # The reasons that are left out have a 5xx status, and so belong to ZephyrErrors.
      - alert: ZephyrRequestsRefused
        expr: |
          sum by (cluster, protocol, reason) (rate(zephyr_request_errors_total{
            reason!~"unavailable|outcome-unknown|not-ready|deadline-passed|clock-skew|internal-error"}[5m])) > 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: An application's requests keep being refused
          description: "{{ $value | humanize }} {{ $labels.protocol }} requests per second end with {{ $labels.reason }}."
          runbook_url: docs/runbook.md#zephyrrequestsrefused
      - alert: ZephyrNobodyAnswers
        expr: absent(zephyr_build_info)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No node answers Prometheus
          description: Either no node runs, or Prometheus does not find them.
          next_step: >-
            Ask one node with `zephyr health --url`. If it answers, correct the addresses, token or CA in Prometheus.
          runbook_url: docs/runbook.md#zephyrnobodyanswers

  # What was lost, and what will hurt soon.
  - name: zephyr-data
    rules:
      - alert: ZephyrDataLost
        expr: max by (cluster, state) (zephyr_data_loss_ratio) > 0
        labels: {severity: ticket}
        annotations:
          summary: Data {{ if eq $labels.state "lost" }}was{{ else }}may have been{{ end }} lost with its nodes
          description: >-
            In the last 24 hours, {{ $value | humanizePercentage }} of the slots
            {{ if eq $labels.state "lost" }}lost all their copies{{ else }}may have lost acknowledged writes{{ end }}.
            `zephyr health --cluster` says when, and with which nodes.
          runbook_url: docs/runbook.md#zephyrdatalost
      - alert: ZephyrCopiesMissing
        expr: zephyr_repair_pending_slots > 0 and delta(zephyr_repair_pending_slots[10m]) >= 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: Copies of data are missing, and nothing moves
          description: >-
            {{ $labels.instance }} lacks {{ $value }} slots, and has fetched none for 10 minutes. Another death may
            lose data.
          runbook_url: docs/runbook.md#zephyrcopiesmissing
      - alert: ZephyrTooFewNodes
        expr: zephyr_ring_members < zephyr_ring_replicas
        for: 10m
        labels: {severity: page}
        annotations:
          summary: The ring has fewer members than copies
          description: >-
            The ring of {{ $labels.instance }} has {{ $value }} members. Each key has fewer copies than it should.
          runbook_url: docs/runbook.md#zephyrtoofewnodes
      # In a long rolling restart, each scrape may find some member away, but the ring record keeps changing.
      - alert: ZephyrMemberAway
        expr: max by (cluster) (zephyr_ring_absent_members > 0 and changes(zephyr_ring_number[5m]) == 0)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: A stopped member has not come back
          description: >-
            {{ $value }} members keep their places, and nobody copies their data. Another failure makes keys
            unavailable.
          runbook_url: docs/runbook.md#zephyrmemberaway
      - alert: ZephyrMemoryFarTooSmall
        expr: |
          zephyr_store_items / (rate(zephyr_evictions_total[10m]) > 0) < 300
          and rate(zephyr_misses_total[10m]) > rate(zephyr_hits_total[10m])
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: The cache is far too small for its use
          description: >-
            {{ $labels.instance }} evicts all of its entries within {{ $value | humanizeDuration }}, and most reads
            find nothing.
          runbook_url: docs/runbook.md#zephyrmemoryfartoosmall
      - alert: ZephyrKeptDatabasesLarge
        expr: zephyr_store_kept_bytes / zephyr_store_bytes_max > 0.5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The kept databases are outgrowing their share of the memory
          description: >-
            They take {{ $value | humanizePercentage }} of the memory of {{ $labels.instance }}. Beyond 75%, their
            entries are evicted too.
          runbook_url: docs/runbook.md#zephyrkeptdatabaseslarge

  - name: zephyr-membership
    rules:
      - alert: ZephyrPartition
        # The window bridges an election in etcd, after which the evidence needs a lease's TTL to return.
        expr: max by (cluster) (max_over_time(zephyr_partitioned_members[1m])) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: The network is partitioned
          description: Some nodes run and reach etcd, but not each other. Requests through the smaller side fail.
          runbook_url: docs/runbook.md#zephyrpartition
      - alert: ZephyrOutvoted
        expr: max by (cluster) (zephyr_outvoted) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Nodes are outvoted, and wait for a person
          description: >-
            Most of the ring is down, or beyond a partition. Requests to the outvoted nodes fail until the others
            return or are evicted.
          runbook_url: docs/runbook.md#zephyroutvoted
      - alert: ZephyrViewsDisagree
        expr: zephyr_views_disagreeing_members > 0 unless on (instance) zephyr_etcd_reachable == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: Gossip and etcd disagree for long
          description: "{{ $labels.instance }} has {{ $value }} members on which gossip and etcd disagree."
          runbook_url: docs/runbook.md#zephyrviewsdisagree
      - alert: ZephyrRingsDiffer
        expr: max by (cluster) (zephyr_ring_number) != min by (cluster) (zephyr_ring_number)
        for: 10m
        labels: {severity: page}
        annotations:
          summary: Nodes use different rings
          description: Some nodes do not learn of the newest ring. Requests through them are refused or late.
          runbook_url: docs/runbook.md#zephyrringsdiffer
      - alert: ZephyrEtcdAway
        expr: zephyr_etcd_reachable == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A node cannot reach etcd
          description: >-
            {{ $labels.instance }} cannot reach etcd. The ring stands: a node that dies now is not replaced.
          runbook_url: docs/runbook.md#zephyretcdaway
      - alert: ZephyrEtcdReadOnly
        expr: zephyr_etcd_writable == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: etcd refuses to write
          description: "{{ $labels.instance }} cannot register or change the ring. etcd is out of space, or read-only."
          runbook_url: docs/runbook.md#zephyretcdreadonly
      - alert: ZephyrClockSkew
        expr: abs(zephyr_clock_skew_seconds) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A clock is wrong
          description: >-
            The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} from its peers'. From 250 ms on it
            takes no writes.
          runbook_url: docs/runbook.md#zephyrclockskew
      - alert: ZephyrMemberFlaps
        expr: increase(zephyr_gossip_refutations_total[30m]) > 10
        labels: {severity: ticket}
        annotations:
          summary: A node is suspected again and again
          description: >-
            {{ $labels.instance }} had to refute its death {{ $value | humanize }} times in 30 minutes. It is
            overloaded, or its network loses packets.
          runbook_url: docs/runbook.md#zephyrmemberflaps
      - alert: ZephyrNodeRestarts
        expr: changes(process_start_time_seconds[1h]) > 3 and on (instance) zephyr_build_info
        labels: {severity: ticket}
        annotations:
          summary: A node restarts again and again
          description: "{{ $labels.instance }} started {{ $value }} times in an hour."
          runbook_url: docs/runbook.md#zephyrnoderestarts
      - record: zephyr:member_version:max
        expr: max by (cluster) (zephyr_member_version_max)
      # The windows bridge a restart, even of the only node that runs the new release, so that the day goes on.
      - alert: ZephyrUpgradeUnfinished
        expr: max_over_time(zephyr:member_version:max[30m]) > max by (cluster) (max_over_time(zephyr_cluster_version[30m]))
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: An upgrade has been unfinished for a day
          description: >-
            A member knows cluster version {{ $value }}, which the cluster does not use yet. Once all nodes run the new
            release, and you will not roll back, run `zephyr upgrade finish`.
          next_step: >-
            Upgrade the nodes that `zephyr upgrade status` names, and run `zephyr upgrade finish`.
          runbook_url: docs/runbook.md#zephyrupgradeunfinished

  - name: zephyr-resources
    rules:
      - alert: ZephyrLoopLags
        expr: min_over_time(zephyr_event_loop_lag_seconds[5m]) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A node is overloaded
          description: >-
            The event loop of {{ $labels.instance }} is late by {{ $value | humanizeDuration }} all the time. Clients
            wait that long.
          runbook_url: docs/runbook.md#zephyrlooplags
      - alert: ZephyrMemoryLimitNear
        expr: process_resident_memory_bytes / zephyr_memory_limit_bytes > 0.95
        for: 5m
        labels: {severity: page}
        annotations:
          summary: A node is about to be killed for its memory
          description: >-
            {{ $labels.instance }} takes {{ $value | humanizePercentage }} of what its container or machine has.
          runbook_url: docs/runbook.md#zephyrmemorylimitnear
      - alert: ZephyrBoundNear
        expr: zephyr_saturation_ratio{resource!="hints"} > 0.9
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A node is about to refuse requests
          description: >-
            The bound of {{ $labels.resource }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          runbook_url: docs/runbook.md#zephyrboundnear
      - alert: ZephyrDescriptorsNear
        expr: process_open_fds / process_max_fds > 0.9 and on (instance) zephyr_build_info
        for: 5m
        labels: {severity: page}
        annotations:
          summary: File descriptors run out
          description: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of them. Then it takes no more connections.
          next_step: >-
            Raise the limit of open files, and restart the node. `zephyr doctor` says how many it needs.
          runbook_url: docs/runbook.md#zephyrdescriptorsnear
      - alert: ZephyrCertificateExpires
        expr: zephyr_certificate_expires_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: A certificate expires soon
          description: >-
            The file of --{{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
            After that, new connections of clients, or to etcd, fail. Renew the file; the node reloads it by itself.
          runbook_url: docs/runbook.md#zephyrcertificateexpires
      - alert: ZephyrSecretFileUnusable
        expr: zephyr_client_secret_files_unusable > 0 or zephyr_keyring_unusable > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A file of tokens, keys or certificates is invalid
          description: >-
            {{ $labels.instance }} uses its valid tokens or its earlier content, and would not start again.
          next_step: >-
            Correct the file that `zephyr health --cluster` names, before the node restarts.
          runbook_url: docs/runbook.md#zephyrsecretfileunusable
      - alert: ZephyrStateFolderUnusable
        expr: zephyr_state_folder_unusable > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A node cannot use its state folder
          description: >-
            {{ $labels.instance }} will not save its data when it stops.
          next_step: >-
            Find `state-folder-unusable` in its log. Repair the folder first, and then restart the node.
          runbook_url: docs/runbook.md#zephyrstatefolderunusable
