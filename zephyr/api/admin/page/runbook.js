/** Written by `make reference` from docs/runbook.md. */

export const RUNBOOK = {
  "node-exited": [
    ["Check", "the end of its log. Exit code 70 is a bug; 137 is a kill, often for lack of memory."],
    ["Fix", "the cause, and start it. The cluster heals without it, and then reports it as down."],
  ],
  "node-silent": [
    ["Clients", "that use its address hang. The others heal without it, and then report it as down."],
    ["Check", "it directly, with `zephyr health --url URL`. A dead, a paused and a disconnected machine look alike. With `--etcd none`, so does a partition, and the warning stays for an hour."],
    ["Fix", "its network if it answers. Otherwise resume or replace it."],
  ],
  "nodes-down": [
    ["Clients", "of the running nodes are served, from less memory. A client that knows only a dead node's address fails."],
    ["Check", "why each node exited or went silent."],
    ["Fix", "by starting or resuming them, or by starting as many new nodes, under any ids. Evicting them changes nothing. If you want the smaller cluster, wait: after an hour, only a dated line remains. Next time, stop nodes gracefully."],
  ],
  "zephyrpartition": [
    ["Clients", "of the smaller side get 503. The larger side removes those nodes from the ring, and serves."],
    ["Check", "the sides in `zephyr health --cluster`. The diagnosis assumes the same `--lease-ttl` on all nodes."],
    ["Fix", "the routes or firewalls for UDP and TCP port 7946, and TCP port 7846. The nodes rejoin by themselves. Do not restart the larger side, which holds the data."],
  ],
  "broken-link": [
    ["Fix", "the route or firewall between the named nodes, in both directions. Until then, drain one of them."],
  ],
  "tcp-blocked": [
    ["Check", "`zephyr doctor` on that node. It gossips, but has no connection with most members."],
    ["Fix", "by opening TCP port 7846 in both directions, or correcting `--advertise`."],
  ],
  "udp-blocked": [
    ["Fix", "by opening UDP port 7946 in both directions. Meanwhile, probes use TCP."],
  ],
  "not-ready": [
    ["Fix", "what `zephyr health --ready` names on that node. If it does not start, run `zephyr doctor` with its settings."],
  ],
  "value-too-large": [
    ["Clients", "may hide the refusal, and go on reading the old value."],
    ["Check", "`zephyr top --show errors` for the client."],
    ["Fix", "by storing smaller values, or raising `--value-max` on all nodes. Delete the stale keys."],
  ],
  "zephyrerrors": [
    ["Clients", "get more 5xx responses than `zephyr:errors:budget` allows."],
    ["Check", "`zephyr health --cluster` and `zephyr top`."],
    ["Fix", "according to the error:"],
    ["", "503 \"replicas can be reached\": too many owners are down. Restart them."],
    ["", "503 \"cannot make sure that it still owns the key\": the node reaches neither etcd nor a majority. Repair its network."],
    ["", "503 `deadline-passed`: the node was paused, or has held up a write. Look for swapping, CPU starvation, full buffers, or long pipelines with `--redis-deadline age`."],
    ["", "504 or `outcome unknown`: find the slow peer on Grafana's Node dashboard, and restart or drain it."],
  ],
  "zephyrslow": [
    ["Clients", "too often wait longer than 100 ms."],
    ["Check", "`zephyr top --show slow`, and loop lag and peer latency on the Node dashboard."],
    ["Fix", "a single slow node by freeing its CPU or draining it. If all are slow, add nodes. For very large values, raise the threshold (`le=\"0.1\"`) in `rules.yml`."],
  ],
  "zephyrrequestsrefused": [
    ["Clients", "keep getting the same error, which their library may hide."],
    ["Check", "`zephyr top --show errors` for the command, client and message."],
    ["Fix", "the application's commands or its token. For `overloaded`, add nodes."],
  ],
  "zephyrdatalost": [
    ["Clients", "miss the keys of `lost` slots. In `at-risk` slots, a few keys may miss or have an older value."],
    ["Check", "`zephyr health --cluster` for the time and the nodes, and `zephyr explain` for one key."],
    ["Fix", "the reason why those nodes failed together, for example with zones or more `--replicas`. If slots are `at-risk`, flush the prefixes in which an older value would do harm. That is rarely needed if the nodes came back with their memory. Then silence the alert."],
  ],
  "started-empty": [
    ["Fix", "nothing: all nodes had stopped gracefully. To keep the data next time, give them state folders. Those of Compose survive `stop`, but not `down`."],
  ],
  "cannot-save": [
    ["Clients", "notice nothing. But if the node stops while others stay, it hands its data off instead of saving it. If all nodes stop, it saves only what fits, and a key is lost unless most of its owners have saved it."],
    ["Check", "the evidence, which compares the room in the node's `--state-dir` with the size of its data."],
    ["Fix", "by freeing space on that disk. The warning ends within seconds. A folder that was unusable at the start needs a restart."],
  ],
  "state-file": [
    ["Fix", "what the finding names. Saved values that wait for other owners need those nodes started, or evicted."],
  ],
  "members-awaited": [
    ["Clients", "get errors, although the nodes that run count as ready. Those have started without hearing the other members, which may have saved while etcd was down."],
    ["Fix", "by starting the members that the finding names. If they will not return, `zephyr evict` one of them. That ends the wait, and gives up the data of all that are absent."],
  ],
  "zephyrcopiesmissing": [
    ["Clients", "are unaffected, but another failure may lose keys."],
    ["Check", "`zephyr health --cluster` for the node that is behind, then its log."],
    ["Fix", "connectivity on TCP port 7846. If that works, restart the node."],
  ],
  "zephyrtoofewnodes": [
    ["Clients", "are unaffected while the remaining owners respond."],
    ["Check", "`zephyr members`."],
    ["Fix", "by starting more nodes, or lowering `--replicas`."],
  ],
  "zephyrmemberaway": [
    ["Clients", "are unaffected while the other owners respond. After a full stop, some keys may wait for the member."],
    ["Check", "which member `zephyr members` shows as `restarting`."],
    ["Fix", "by starting it. If it is gone for good, `zephyr evict` it, so that the other members copy its data."],
  ],
  "zephyrmemoryfartoosmall": [
    ["Clients", "miss often, because entries are evicted before they are read."],
    ["Check", "the misses by cause in `zephyr top`. The alert judges one node's reads, and the finding those of the whole cluster. If only the alert fires, a client may look up keys that nobody writes."],
    ["Fix", "by raising `--memory` or adding nodes. Shorter TTLs help write-heavy workloads."],
  ],
  "node-too-small": [
    ["Clients", "are unaffected while the other owners run. But many keys lack their copy on this node, so the failure of another node may lose some."],
    ["Check", "the memory in its row on `/debug`. The node holds under 60 % as many of its keys as its peers do of theirs, and has under three quarters of their memory for each unit of `--weight`."],
    ["Fix", "by restarting it with as much `--memory` as its peers have, or with a `--weight` that matches its memory."],
  ],
  "zephyrviewsdisagree": [
    ["Clients", "are usually unaffected."],
    ["Check", "`zephyr views`."],
    ["Fix", "\"gossip has not heard it\" by opening UDP and TCP port 7946, and \"no registration\" by restoring that node's route to etcd."],
  ],
  "zephyrringsdiffer": [
    ["Clients", "of nodes with the older ring see delays or 503s."],
    ["Check", "`zephyr health --cluster` for those nodes."],
    ["Fix", "their connections to etcd and to peers (port 7846), or restart them."],
  ],
  "zephyretcdaway": [
    ["Clients", "can read and write, but not flush. A restarted member can return, but no new node can join, and the cluster cannot heal after a death."],
    ["Check", "`zephyr views` for the error; it counts each member as a disagreement. `zephyr doctor`, with a node's flags, tests the connection."],
    ["Fix", "etcd. Nodes reconnect by themselves, and repopulate it if it lost its data."],
  ],
  "zephyretcdreadonly": [
    ["Clients", "are unaffected, but the ring is frozen."],
    ["Check", "`zephyr health --cluster` and `etcdctl alarm list`."],
    ["Fix", "`NOSPACE` by deleting what fills etcd, compacting and defragmenting it. Then run `etcdctl alarm disarm`."],
  ],
  "zephyrclockskew": [
    ["Clients", "get 503 for writes through a node whose clock is 250 ms off."],
    ["Check", "`zephyr doctor` or `chronyc tracking` on that machine."],
    ["Fix", "its time service. Restart the node if its clock was set back."],
  ],
  "zephyrmemberflaps": [
    ["Clients", "see occasional slow responses."],
    ["Check", "`zephyr events --since 30m`, event loop lag and `zephyr_gossip_send_errors_total`."],
    ["Fix", "the CPU shortage or packet loss. If you set `--gossip-profile local`, return to the default."],
  ],
  "zephyrnoderestarts": [
    ["Clients", "notice little, but the node refetches its data each time."],
    ["Check", "the log and the exit code before each start."],
    ["Fix", "the logged cause, or report the traceback."],
  ],
  "zephyrlooplags": [
    ["Clients", "of this node see the lag added to every request."],
    ["Check", "its CPU use on the Node dashboard. Near 100% it is overloaded; otherwise it is being starved."],
    ["Fix", "by adding nodes, spreading clients evenly, or raising the CPU limit."],
  ],
  "zephyrmemorylimitnear": [
    ["Clients", "are about to lose this node to the OOM killer."],
    ["Check", "`zephyr doctor`."],
    ["Fix", "by lowering `--memory` or raising the limit."],
  ],
  "zephyrboundnear": [
    ["Clients", "will soon be delayed or rejected: with 429 at most limits, and 503 at the connection limit."],
    ["Check", "*How full each bound is* on the Node dashboard."],
    ["Fix", "according to the limit:"],
    ["", "`connections`: find clients that leak them, or raise `--connections-max`."],
    ["", "`requests`: requests queue at this node. If its CPU use is near 100% or its loop lags, it lacks CPU time. Otherwise they wait for an owner that is slow."],
    ["", "`peers`: another node takes this one's calls too slowly. Find it by its peer latency."],
    ["", "`bodies`: too many large values are arriving at once. Raise `--memory`."],
    ["", "`responses`: clients read large values more slowly than they ask for them. Check their network, or raise `--memory`."],
    ["", "`buffers`: the total for data in flight is used up."],
  ],
  "zephyrcertificateexpires": [
    ["Clients", "are unaffected, until it expires. Then they cannot connect (`tls-cert`), or the node cannot reach etcd."],
    ["Check", "`openssl x509 -enddate -noout -in FILE`."],
    ["Fix", "by replacing the file. Nodes reload it without a restart."],
  ],
  "upgrade-unfinished": [
    ["Fix", "by completing the upgrade."],
  ],
  "security-unfinished": [
    ["Fix", "by giving all nodes the same valid keyring, tokens and certificates."],
  ],
  "zone-too-small": [
    ["Fix", "by giving the zones equal weight, or the small zone's nodes more `--memory`."],
  ],
  "node-drained": [
    ["Fix", "with `zephyr drain ID --undo`, also if the node is gone."],
  ],
  "node-notice": [
    ["Fix", "what the evidence names, such as a short `--drain-timeout`."],
  ],
};
