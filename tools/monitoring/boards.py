"""Contents of the dashboards: the question that each board answers, and the panels with their expressions."""

from __future__ import annotations

from tools.monitoring.panels import Board, Panel

CLIENTS = 'op!~"page|other"'
"""Selects requests for data. It leaves out probes, pages and invalid requests."""
RATE = "$__rate_interval"


def _quantile(share: float, operations: str) -> str:
    buckets = f'zephyr_request_duration_seconds_bucket{{op=~"{operations}"}}'
    return f"histogram_quantile({share}, sum by (le) (rate({buckets}[{RATE}])))"


CLUSTER = Board(
    "cluster", "Cluster", "Is the cluster healthy, and how does it serve its clients?",
    (
        Panel("Nodes ready", "Nodes that serve now. A new node counts when it is in sync.", "none",
              {"nodes": "sum(zephyr_ready)"}, "number", 4),
        Panel("Members of the ring", "Members that own data, according to the nodes.", "none",
              {"members": "max(zephyr_ring_members)"}, "number", 4),
        Panel("Slots to copy",
              "Slots that lack a copy at one of their owners. The number falls to 0 after each change of the ring.",
              "none", {"slots": "sum(zephyr_repair_pending_slots)"}, "number", 4, steps=((1, "orange"),)),
        Panel("Alerts", "Alerts that fire now. The runbook has the steps for each of them.", "none",
              {"alerts": 'count(ALERTS{alertname=~"Zephyr.*",alertstate="firing",cluster=~"$cluster"}) or vector(0)'},
              "number", 4, steps=((1, "red"),)),
        Panel("Requests that failed", "Share of clients' requests that got a 5xx status.", "percentunit",
              {"failed": f'(sum(rate(zephyr_requests_total{{{CLIENTS},code=~"5.."}}[{RATE}])) or vector(0)) '
                         f"/ sum(rate(zephyr_requests_total{{{CLIENTS}}}[{RATE}]))"}, "number", 4,
              steps=((0.001, "orange"), (0.01, "red"))),
        Panel("Hit ratio", "Share of reads that found a value.", "percentunit",
              {"hits": f"sum(rate(zephyr_hits_total[{RATE}])) "
                       f"/ (sum(rate(zephyr_hits_total[{RATE}])) + sum(rate(zephyr_misses_total[{RATE}])))"},
              "number", 4),
        Panel("Requests by operation", "Clients' requests per second, over all nodes.", "reqps",
              {"{{op}}": f"sum by (op) (rate(zephyr_requests_total{{{CLIENTS}}}[{RATE}]))"}, "areas"),
        Panel("Requests by status",
              "HTTP statuses. 503 means that nothing was applied, and 504 that the outcome is unknown.",
              "reqps", {"{{code}}": f"sum by (code) (rate(zephyr_requests_total{{{CLIENTS}}}[{RATE}]))"}, "areas"),
        Panel("Errors by reason",
              "Refused and failed requests, without misses. /debug and `zephyr top` name their commands and clients.",
              "reqps", {"{{protocol}} {{reason}}":
                        f"sum by (protocol, reason) (rate(zephyr_request_errors_total[{RATE}]))"}, "areas"),
        Panel("Slow requests", "Slow or large requests. /debug and `zephyr top` name their keys.", "cps",
              {"{{instance}}": f"rate(zephyr_slow_requests_total[{RATE}])"}),
        Panel("How long reads take", "Time within which half of the reads are answered, and 99 of 100.", "s",
              {"p50": _quantile(0.5, "get|head"), "p99": _quantile(0.99, "get|head")}),
        Panel("How long writes take", "Time within which half of the changes are answered, and 99 of 100.", "s",
              {"p50": _quantile(0.5, "put|delete|incr|patch"), "p99": _quantile(0.99, "put|delete|incr|patch")}),
        Panel("Memory of the cache",
              "Memory that all nodes use, and the sum of their limits. A full cache evicts entries and still works.",
              "bytes", {"used": "sum(zephyr_store_bytes)", "bound": "sum(zephyr_store_bytes_max)"}),
        Panel("Nodes", "Nodes that Prometheus finds. A click on a node opens its debug page.",
              "none", {"": "sum by (instance, id, cluster_name, zone) (zephyr_node_info)"}, "table"),
    ),
)  # fmt: skip

MEMBERSHIP = Board(
    "membership", "Membership", "Who is in the cluster, which source confirms it, and do all nodes agree?",
    (
        Panel("Members, as gossip sees them", "Median of all nodes' counts, by state.", "none",
              {"{{state}}": "quantile by (state) (0.5, zephyr_member_state)"}),
        Panel("Members on which gossip and etcd disagree",
              "A few seconds after a death or a start are normal. If a line stays, open /debug.", "none",
              {"{{instance}}": "zephyr_views_disagreeing_members",
               "partitioned from {{instance}}": "zephyr_partitioned_members"}),
        Panel("Members that are away", "Members that have stopped for a restart. Their keys lack a replica meanwhile.",
              "none", {"members": "max(zephyr_ring_absent_members)"}),
        Panel("Source of the ring",
              "Nodes by the sources that confirm their ring. `both` is healthy. With `none`, a node is no owner.",
              "none", {"{{mode}}": "sum by (mode) (zephyr_authority)"}, "areas"),
        Panel("Number of the ring's record", "All nodes have the same number, except for moments.", "none",
              {"{{instance}}": "zephyr_ring_number"}),
        Panel("How soon a death is known", "Time from a member's last heartbeat until a node declared it dead.", "s",
              {"mean": f"sum(rate(zephyr_detection_seconds_sum[{RATE}])) "
                       f"/ sum(rate(zephyr_detection_seconds_count[{RATE}]))"}),
        Panel("Members called dead", "Deaths that each node learned of. One death counts once at every node.", "none",
              {"{{instance}}": f"increase(zephyr_detection_seconds_count[{RATE}])"}),
        Panel("Changes of the owners", "Changes of the table of owners: joins, departures and deaths.", "none",
              {"changes": f"max(increase(zephyr_ring_changes_total[{RATE}]))"}),
        Panel("Accusations refuted",
              "A node that refutes again and again is slow, or its network loses packets.", "none",
              {"{{instance}}": f"increase(zephyr_gossip_refutations_total[{RATE}])"}),
        Panel("etcd answers",
              "Nodes that reach etcd, and nodes that may write to it. The ring stays the same while etcd is away.",
              "none", {"reach it": "sum(zephyr_etcd_reachable)", "may write": "sum(zephyr_etcd_writable)"}),
        Panel("How long etcd takes", "Mean duration of each kind of call.", "s",
              {"{{call}}": f"sum by (call) (rate(zephyr_etcd_call_seconds_sum[{RATE}])) "
                           f"/ sum by (call) (rate(zephyr_etcd_call_seconds_count[{RATE}]))"}),
        Panel("Gossip", "Messages per second by type, in both directions.", "cps",
              {"{{type}}": f"sum by (type) (rate(zephyr_gossip_messages_total[{RATE}]))"}, "areas"),
        Panel("Clock skew",
              "Distance of each clock from the median of its peers. From 0.25 s on, a node stamps no writes.", "s",
              {"{{instance}}": "abs(zephyr_clock_skew_seconds)"}),
    ),
)  # fmt: skip

HEALING = Board(
    "healing", "Healing", "Which copies are missing, and when will they be complete?",
    (
        Panel("Slots to copy", "Slots that each node still has to fetch from the other owners.", "none",
              {"{{instance}}": "zephyr_repair_pending_slots"}, "areas"),
        Panel("Time until they are copied", "Estimate from the speed so far.", "s",
              {"{{instance}}": "zephyr_repair_left_seconds"}),
        Panel("Slots that lost data",
              "Share of the slots that lost all copies in the 24 hours before, or may have lost acknowledged writes.",
              "percentunit", {"{{state}}": "max by (state) (zephyr_data_loss_ratio)"}),
        Panel("Time since data was lost", "It is 0 if nothing was lost in the 24 hours before.", "s",
              {"age": "(time() - max(zephyr_data_loss_timestamp_seconds > 0)) or vector(0)"}),
        Panel("Data fetched",
              "Data that new owners fetched, or that comparisons found missing. Only missing records are sent.", "Bps",
              {"{{instance}}": f"rate(zephyr_repair_bytes_total[{RATE}])"}, "areas"),
        Panel("Slots compared", "Owners compare their slots in the background, and fetch differences at once.", "cps",
              {"{{result}}": f"sum by (result) (rate(zephyr_compared_slots_total[{RATE}]))"}),
        Panel("Writes kept for others",
              "Hints for owners that missed a write. They are sent when the owner is back.",
              "none", {"{{instance}}": "zephyr_hints_pending"}, "areas"),
        Panel("What became of them", "Redirected: the owner changed. Expired, dropped: a comparison repairs it.", "cps",
              {"{{event}}": f"sum by (event) (rate(zephyr_hints_total[{RATE}]))"}),
        Panel("Mended by reads", "Records that a read sent to a replica without them.", "cps",
              {"{{instance}}": f"rate(zephyr_read_repairs_total[{RATE}])"}),
        Panel("Requests by another ring",
              "Requests of peers with another ring. A node refuses them, and they restart with the newer ring.", "cps",
              {"{{instance}}": f"rate(zephyr_other_ring_total[{RATE}])"}),
    ),
)  # fmt: skip

CACHE = Board(
    "cache", "Cache", "Is the cache large enough, and does it help?",
    (
        Panel("Reads", "Reads that found a value, and reads that did not.", "reqps",
              {"hits": f"sum(rate(zephyr_hits_total[{RATE}]))",
              "misses": f"sum(rate(zephyr_misses_total[{RATE}]))"}, "areas"),
        Panel("Hit ratio", "Share of reads that found a value, by the node that was asked.", "percentunit",
              {"{{instance}}": f"rate(zephyr_hits_total[{RATE}]) "
                               f"/ (rate(zephyr_hits_total[{RATE}]) + rate(zephyr_misses_total[{RATE}]))"}),
        Panel("Misses by cause", "`unknown` covers keys that were never written, or went long ago.", "reqps",
              {"{{cause}}": f"sum by (cause) (rate(zephyr_misses_by_cause_total[{RATE}]))"}, "areas"),
        Panel("Misses that more memory would save",
              "Share of the misses that are of evicted keys. Above a tenth, more memory would help.", "percentunit",
              {"evicted": f'sum(rate(zephyr_misses_by_cause_total{{cause="evicted"}}[{RATE}])) '
                          f"/ sum(rate(zephyr_misses_total[{RATE}]))"}),
        Panel("Entries", "Live entries of each node, including copies.", "none",
              {"{{instance}}": "zephyr_store_items"}, "areas"),
        Panel("Entries that go", "Entries evicted for lack of memory, or expired by their time to live.", "cps",
              {"evicted": f"sum(rate(zephyr_evictions_total[{RATE}]))",
               "expired": f"sum(rate(zephyr_expired_total[{RATE}]))"}),
        Panel("How long an entry stays",
              "Entries divided by evictions per second. If it is below some minutes, the memory is far too small.",
              "s", {"{{instance}}": "zephyr_store_items / (rate(zephyr_evictions_total[10m]) > 0)"}),
        Panel("Mean size of an entry", "Key, value and overhead.", "bytes",
              {"{{instance}}": 'zephyr_memory_bytes{part="values"} / ignoring (part) (zephyr_store_items > 0)'}),
        Panel("Memory by part", "Values are evicted when tombstones and hints need more memory.", "bytes",
              {"{{part}}": "sum by (part) (zephyr_memory_bytes)"}, "areas"),
        Panel("Saved by compression", "How much more memory the stored values would take without it.", "bytes",
              {"{{instance}}": "zephyr_store_saved_bytes"}),
        Panel("Share of the hottest key",
              "Share of all uses of a node's entries. `zephyr top` and /debug name the key.", "percentunit",
              {"{{instance}}": "zephyr_hot_key_ratio"}),
        Panel("How full the memory is", "Share of the limit. A full cache evicts, and still works.", "percentunit",
              {"{{instance}}": "zephyr_store_bytes / zephyr_store_bytes_max"}),
    ),
)  # fmt: skip

NODE = Board(
    "node", "Node", "Does a node lack something: time, memory, connections, or room in a queue?",
    (
        Panel("Lag of the event loop", "Largest lag of the last ten seconds. From 0.25 s on, clients notice it.", "s",
              {"{{instance}}": "zephyr_event_loop_lag_seconds"}),
        Panel("Processor", "A node uses one core at most.", "percentunit",
              {"{{instance}}": f"rate(process_cpu_seconds_total[{RATE}])"}),
        Panel("Memory of the process", "Memory by the system's count: the cache, and 100 MiB or more.", "bytes",
              {"{{instance}}": "process_resident_memory_bytes"}),
        Panel("Dropped log lines", "Lines lost per second because stderr was blocked or failed.", "ops",
              {"{{instance}}": f"rate(zephyr_log_dropped_lines_total[{RATE}])"}),
        Panel("How full each bound is",
              "At 100 %, a node refuses more client connections, requests, bodies, requests to peers, or hints.",
              "percentunit",
              {"{{resource}}": "max by (resource) (zephyr_saturation_ratio)"}),
        Panel("Buffers", "Memory of data in flight at the fullest node, by account.", "bytes",
              {"{{account}}": "max by (account) (zephyr_buffer_bytes)", "total": "min(zephyr_buffer_bytes_max)"}),
        Panel("Connections", "Open connections of clients.", "none", {"{{instance}}": "zephyr_connections"}),
        Panel("Connections that the nodes ended", "Ended connections by cause.", "cps",
              {"{{cause}}": f"sum by (cause) (rate(zephyr_connections_closed_total[{RATE}]))"}),
        Panel("Messages", "Messages for Redis subscribers.", "ops",
              {"{{instance}}": f"rate(zephyr_redis_delivered_messages_total[{RATE}])"}),
        Panel("Invalidations of near caches", "Invalidations for clients with CLIENT TRACKING, by reason.", "ops",
              {"{{reason}}": f"sum by (reason) (rate(zephyr_tracking_invalidations_total[{RATE}]))"}),
        Panel("Lag of near caches", "Age of the oldest report from a member whose changes the node follows.", "s",
              {"{{instance}}": "zephyr_tracking_lag_seconds"}),
        Panel("Change streams", "Open streams of HTTP clients with near caches.", "none",
              {"{{instance}}": "zephyr_change_streams"}),
        Panel("Events of change streams", "Events by kind. Each reset empties a near cache.", "ops",
              {"{{kind}}": f"sum by (kind) (rate(zephyr_change_stream_events_total[{RATE}]))"}),
        Panel("Watermark of change streams", "Its age. Above 1 s, clients keep each copy for only a second.", "s",
              {"{{instance}}": "zephyr_change_stream_watermark_age_seconds"}),
        Panel("File descriptors", "Used share of the limit.", "percentunit",
              {"{{instance}}": "process_open_fds / process_max_fds"}),
        Panel("Queued requests", "Requests that wait for admission, by queue.", "none",
              {"{{queue}}": "sum by (queue) (zephyr_queued_requests)"}),
        Panel("Queue delay", "Wait of the oldest queued request.", "s",
              {"{{queue}}": "max by (queue) (zephyr_queue_delay_seconds)"}),
        Panel("Load shedding", "Requests refused or dropped before they began, by cause.", "cps",
              {"{{cause}}": f"sum by (cause) (rate(zephyr_requests_shed_total[{RATE}]))"}),
        Panel("Requests that wait for peers", "Requests that wait for a quorum.", "none",
              {"{{instance}}": "zephyr_requests_in_flight"}),
        Panel("How long each peer takes", "Mean over all nodes that asked it. A single high line is a slow node.", "s",
              {"{{peer}}": f"sum by (peer) (rate(zephyr_peer_latency_seconds_sum[{RATE}])) "
                           f"/ sum by (peer) (rate(zephyr_peer_latency_seconds_count[{RATE}]))"}),
        Panel("Requests to peers without an answer", "Failed requests by cause.", "cps",
              {"{{result}}": f'sum by (result) (rate(zephyr_peer_requests_total{{result!="ok"}}[{RATE}]))'}),
        Panel("Traffic between nodes", "Bytes per second that each node sends to its peers.", "Bps",
              {"{{instance}}": f'rate(zephyr_peer_bytes_total{{direction="sent"}}[{RATE}])'}, "areas"),
        Panel("Hedged reads", "Reads that asked another replica because one was slow.", "cps",
              {"{{instance}}": f"rate(zephyr_hedged_reads_total[{RATE}])"}),
        Panel("Takeovers", "Updates whose owner was silent or dead, by what became of them.", "cps",
              {"{{result}}": f"sum by (result) (rate(zephyr_takeovers_total[{RATE}]))"}),
    ),
)  # fmt: skip

BOARDS = (CLUSTER, MEMBERSHIP, HEALING, CACHE, NODE)
