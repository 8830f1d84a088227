/** Written by `make reference` from docs/runbook.md. */

export const RUNBOOK = {
  "node-exited": [
    ["text", "Requests to the other nodes keep working. They restore the missing replicas by themselves, and then report the node as down. On its machine, find out why it exited, and start it again:"],
    ["commands", "systemctl status zephyr\njournalctl -u zephyr -n 50\nsystemctl start zephyr"],
    ["text", "Exit code 137 means that the process was killed, often for lack of memory. Code 70 is a bug in ZephyrCache: please report the traceback from the log."],
  ],
  "node-silent": [
    ["text", "Requests to this node hang, while the others heal without it. They cannot tell whether it is dead, paused or disconnected, so ask it directly:"],
    ["commands", "zephyr health --url URL_OF_N5"],
    ["text", "If it answers, repair the network between it and the others. If not, resume the machine or replace it."],
  ],
  "zephyroutvoted": [
    ["text", "Requests fail, because most of the ring is silent and may be serving elsewhere. First check whether those machines are really down. If they run, repair the network, because evicting nodes that run makes two sides. Otherwise start them, or give up their data with this command, which needs your etcd:"],
    ["commands", "zephyr evict --silent"],
  ],
  "node-stopped": [
    ["text", "The node saved its data, but the others no longer wait for it, because `--restart-grace` has ended or another node failed meanwhile. Or it stopped while etcd was down. Start it again. If it is gone for good, add another node, or tell the cluster not to expect it:"],
    ["commands", "zephyr evict n5"],
    ["text", "Otherwise the finding ends after `--tombstone-grace` (1 h), when the node's file is too old to load."],
  ],
  "nodes-down": [
    ["text", "The running nodes answer all requests, but the cache has less memory than before. A client that knows only a dead node's address still fails. Find out why each node exited or stopped responding. Then start it again, or start a new node under any id, and check that it has joined:"],
    ["commands", "zephyr members"],
    ["text", "If you want the smaller cluster, just wait: after an hour, only a dated line remains. `zephyr evict` does not clear the message. Next time, stop such nodes with SIGTERM, which does not count as a failure."],
  ],
  "zephyrpartition": [
    ["text", "The side with more machines keeps working. It takes over all keys, unless it has lost etcd too. Requests to the smaller side fail with 503, so send your clients to the larger one. Do not restart or evict the larger side, because it holds the data. To see the sides, ask one node on each:"],
    ["commands", "zephyr health --cluster --url URL_OF_N1\nzephyr health --cluster --url URL_OF_N5"],
    ["text", "Repair the routes or firewalls between the sides, for TCP port 7846 and for UDP and TCP port 7946. The nodes then rejoin by themselves. This diagnosis is reliable only if all nodes have the same `--lease-ttl`."],
  ],
  "broken-link": [
    ["text", "Requests to these two nodes may be slow or fail. Repair the route or firewall between them, in both directions. If that takes a while, move the keys off one of them:"],
    ["commands", "zephyr drain n5"],
    ["text", "After the repair, run the same command with `--undo`."],
  ],
  "tcp-blocked": [
    ["text", "The node gossips over UDP, but has no connection for data with most of the others. Its replicas miss writes, and requests to it may fail. Run this on its machine, to see which address the others try:"],
    ["commands", "zephyr doctor --config /etc/zephyr/zephyr.toml"],
    ["text", "If that address is wrong, set `--advertise` to the right one. Otherwise open TCP port 7846 in both directions."],
  ],
  "udp-blocked": [
    ["text", "Requests work, but gossip has to use TCP, so news of a failed or new node spreads more slowly. On a slow network, a read-modify-write of a large value may also time out."],
    ["text", "Open the node's `--gossip` port (7946 by default) for UDP in both directions. You need not restart the node."],
  ],
  "not-ready": [
    ["text", "Load balancers send this node no requests. That is normal for a few seconds while it starts or stops. If it lasts, the first command below gives the reason. If the node does not start at all, the second one checks its settings, its ports and etcd:"],
    ["commands", "zephyr health --ready --url URL_OF_N5\nzephyr doctor --config /etc/zephyr/zephyr.toml"],
    ["text", "A new node stays unready as long as it reaches neither etcd nor another node."],
  ],
  "zephyrerrors": [
    ["text", "Your applications get 5xx responses, or the corresponding Redis errors. Look for another finding that explains them, and then list the errors:"],
    ["commands", "zephyr health --cluster\nzephyr top --show errors"],
    ["item", "503 with \"replicas can be reached\": too many of the key's replicas are down. Start those nodes."],
    ["item", "503 with \"cannot make sure that it still owns the key\": this node misses most other nodes."],
    ["item", "503 with `deadline-passed`: the node was paused, or a write waited too long. Look for swapping, a lack of CPU time, full buffers, or long pipelines with `--redis-deadline age`."],
    ["item", "504 or `outcome unknown`: another node answered too slowly. Find it by its peer latency on Grafana's Node dashboard, and restart or drain it."],
  ],
  "zephyrslow": [
    ["text", "Too many requests take longer than 100 ms. Compare the nodes' `P99` and `Lag`, and see which requests are listed as slow:"],
    ["commands", "zephyr top"],
    ["text", "First rule out a hot key and needless handshakes. If one node is slow, stop whatever else uses its CPU, or move its keys away with `zephyr drain n5`. If all are slow, add nodes. Grafana's Node dashboard shows each node's event loop lag and peer latency over time."],
    ["text", "If your values are so large that 100 ms is normal, raise the alert's threshold (`le=\"0.1\"`) in `rules.yml`."],
  ],
  "zephyrrequestsrefused": [
    ["text", "An application keeps getting the same error. You may not have noticed, because many cache libraries treat an error as a miss. This lists the command, the client's address and the message:"],
    ["commands", "zephyr top --show errors"],
    ["text", "For 401, 403, `NOAUTH` or `NOPERM`, give the application a token with the right role. For `tls-handshake`, let it trust the certificate's CA. For an unknown command, change it to use supported commands. For `overloaded`, add nodes."],
    ["text", "If scripts or transactions are refused because their keys are not in one group, act soon: some rate limiters then let every request through. Give those keys one hash tag, and let the client use database 16. The list of libraries has the settings that we know."],
  ],
  "value-too-large": [
    ["text", "A refused write leaves the key's old value in place. Many libraries hide the error, so your application may go on reading stale data. Find the client, and delete the keys that it could not overwrite:"],
    ["commands", "zephyr top --show errors\nzephyr del report:2026"],
    ["text", "Then store smaller values, or raise `--value-max` on all nodes."],
  ],
  "zephyrdatalost": [
    ["text", "More nodes failed together than the replicas could cover, and the cluster has healed without their data. The report counts *slots*, each of which holds a share of the keys. Keys in `lost` slots are gone. In `at-risk` slots, a few may be gone or have an older value. Read the report, or ask about a particular key:"],
    ["commands", "zephyr health --cluster\nzephyr explain user:42"],
    ["text", "If slots are at risk, flush the prefixes in which an older value would do harm. That is rarely needed if the nodes came back with their data. A flush covers one database, so repeat it with `--database` for each other one."],
    ["commands", "zephyr flush --prefix price:"],
    ["text", "Then silence the alert, which otherwise fires for 24 hours. To prevent a repeat, give nodes that can fail together the same `--zone`, or raise `--replicas`."],
  ],
  "started-empty": [
    ["text", "Nothing is broken. The nodes were stopped gracefully, but had nowhere to save their data, so keys miss until they are written again. To keep the data next time, give each node a state folder with `--state-dir`. With Compose, those folders survive `stop`, but not `down`."],
  ],
  "other-state": [
    ["text", "A node loads only the files of its own id, and a change of `--processes` changes the ids. To get the keys back, stop the new cluster, and start it with the former `--id` and `--processes`. What was written or deleted meanwhile is then lost. If you do not need them, delete the files that the finding names, and the notice ends with the node's next start."],
  ],
  "database-flushed": [
    ["text", "The finding names the token that sent the flush. The log of the node that took it has the client's address, in a line `audit`. Django's `cache.clear()` is a common sender, so give sessions a database of their own."],
  ],
  "cannot-save": [
    ["text", "Requests work, and if only this node stops, it hands its data to the others. But if all nodes stop, it saves only what fits, and a key is lost unless most of its replicas were saved. The finding says how much room the node needs. Free that much on the disk of its `--state-dir`, and the warning ends within seconds:"],
    ["commands", "df -h /var/lib/zephyr"],
    ["text", "A folder that was unusable when the node started also needs a restart."],
  ],
  "state-file": [
    ["text", "Keys that no other node holds may be missing. `zephyr health --cluster` says which of these happened:"],
    ["item", "At cluster version 10, saved values cannot be served without other nodes. Start the nodes that it names, or `zephyr evict` one of them to give up their data."],
    ["item", "Data was lost from the state file, after a full disk, a damaged file or a smaller `--memory`. Check the disk before the next restart."],
    ["item", "The node could not remove its file. Delete the file from `--state-dir` yourself, because it is out of date."],
  ],
  "members-awaited": [
    ["text", "Requests fail, although the running nodes count as ready. They have started, or woken from a long pause, without hearing from the other members, whose saved data would be worthless if they went on alone. Start the nodes that the finding names."],
    ["text", "If those will never return, check that they are really down, and end the wait. This gives up the data of all absent nodes. If a paused node has missed their writes, the values that those replaced can return:"],
    ["commands", "zephyr evict --silent"],
  ],
  "zephyrcopiesmissing": [
    ["text", "The finding is normal after a node has joined, left or died. Requests work, but some keys lack a replica, so wait before you stop another node. The alert means that the copying has made no progress for ten minutes. See how many slots each node still has to fetch:"],
    ["commands", "zephyr members"],
    ["text", "If a node's number does not fall, read its log, and check that it reaches the others on TCP port 7846. If it does, restart it."],
  ],
  "zephyrtoofewnodes": [
    ["text", "Requests work as long as the remaining nodes respond, but every key lacks a replica. Check with `zephyr members` which nodes are left, and start more. If you want a cluster this small, lower `--replicas`."],
  ],
  "zephyrmemberaway": [
    ["text", "The node has saved its data and stopped. The others expect it back, so they do not replace its replicas. Requests work unless another node fails; after a stop of all nodes, some keys may have to wait for this one, and no timer ends that. Start the node that `zephyr members` shows as `restarting`. If it is gone for good, let the others take over. That ends the wait for every absent node, so start all the others first:"],
    ["commands", "zephyr evict n5"],
  ],
  "zephyrmemoryfartoosmall": [
    ["text", "Many reads miss. If copies were left out, another failure may also lose those keys. Check how many misses are due to evictions:"],
    ["commands", "zephyr top"],
    ["text", "Then open `/debug#prefixes`, which needs the role `read`. A large prefix without TTLs is often a leak: give its keys a TTL, and flush it. If all the data is needed, raise `--memory` or add nodes."],
    ["text", "The alert judges one node's reads, and the finding those of the whole cluster. If only the alert fires, a client may be looking up keys that nobody writes, and more memory would not help."],
  ],
  "node-too-small": [
    ["text", "Reads still hit, because the other nodes answer. But this node has evicted many of its replicas, so the failure of another node may lose keys. Repair this node before you stop any other."],
    ["text", "Restart it with as much `--memory` as the others have; the finding gives both sizes. If its machine is too small for that, give it fewer keys: for half the memory, use `--weight 0.5`. The lowest weight is 0.1, so replace a machine that has less than a tenth."],
  ],
  "zephyretcdaway": [
    ["text", "Reads and writes work without etcd, and a restarted node can return. But flushes fail, no new node can join, and if a node dies now, its replicas are not replaced. The first command shows the error that a node gets. The second, on a node's machine, tests the connection with that node's settings:"],
    ["commands", "zephyr health --cluster\nzephyr doctor --config /etc/zephyr/zephyr.toml"],
    ["text", "Both give the next step. After the repair, the nodes reconnect by themselves, and even refill an etcd that has lost its data. Until then, `zephyr views` counts every member as a disagreement. If an etcd machine is gone for good, replace it."],
  ],
  "zephyretcdreadonly": [
    ["text", "Requests work, but nodes cannot join, and dead ones are not replaced. Check whether etcd is full:"],
    ["commands", "etcdctl alarm list"],
    ["text", "If it shows `NOSPACE`, delete whatever has filled etcd. Then reclaim the space, and clear the alarm:"],
    ["commands", "etcdctl compaction --physical \"$(etcdctl get / -w json | jq .header.revision)\"\netcdctl defrag --cluster\netcdctl alarm disarm"],
    ["text", "Without an alarm, `zephyr health --cluster` gives the reason, such as an address that belongs to another etcd."],
  ],
  "zephyrviewsdisagree": [
    ["text", "Requests usually work. This is normal for half a minute while a node joins or leaves. If it lasts, compare what the two say:"],
    ["commands", "zephyr views"],
    ["text", "If the reason is \"gossip has not heard it\", open UDP and TCP port 7946 of that node. If it is \"no registration\", repair that node's route to etcd."],
  ],
  "zephyrringsdiffer": [
    ["text", "The *ring* assigns keys to nodes, and some nodes have not learned of its latest change. Requests to them are slow, or fail with 503. If that lasts for more than a few seconds, `zephyr health --cluster` names them. Repair their connections to etcd and to the other nodes (TCP port 7846), or restart them."],
  ],
  "zephyrclockskew": [
    ["text", "Writes are ordered by time, so a node refuses them with 503 once its clock is 250 ms off. The warning begins at 100 ms. Check the time service on that machine:"],
    ["commands", "chronyc tracking"],
    ["text", "Start or repair that service. If it has to set the clock back, restart the node afterwards."],
  ],
  "zephyrmemberflaps": [
    ["text", "The node often misses the others' probes, so some requests are slow. Either it lacks CPU time, or its network loses packets. See when it happens:"],
    ["commands", "zephyr events --since 30m"],
    ["text", "If the node's event loop lags at those times, give it more CPU. Otherwise check its network, and the metric `zephyr_gossip_send_errors_total`. If you have set `--gossip-profile local`, return to the default, which is more patient."],
  ],
  "zephyrnoderestarts": [
    ["text", "Clients notice little, but each crash drops the node's connections, and it has to fetch all its data again. Read its log just before each start:"],
    ["commands", "journalctl -u zephyr --since -1h"],
    ["text", "Exit code 137 usually means a lack of memory. If there is a traceback, please report it."],
  ],
  "zephyrlooplags": [
    ["text", "A node does its work on one core, so every request to it waits for as long as its event loop lags. Look at the node's CPU use, with `top` on its machine or on Grafana's Node dashboard."],
    ["item", "Near 100%, the node is overloaded. Unless one key or client is the cause, spread your clients evenly over the nodes, or add nodes."],
    ["item", "Well below 100%, it is not getting the CPU time that it asks for. Raise its container's CPU limit, or move other work off the machine."],
  ],
  "hot-key": [
    ["text", "More nodes do not relieve a hot key. The finding and `zephyr top` name it, if you have the role `read`. Give its readers a near cache, or split it into several keys."],
  ],
  "many-handshakes": [
    ["text", "The finding has the client's address. Let that client, or the proxy at that address, keep its connections open."],
  ],
  "token-file-invalid": [
    ["text", "The file of `--tokens` is empty or has a bad line, so only the tokens with a valid line still work there. The finding and the node's log name the first mistake. Correct it, and the node loads the file within a second. Do not restart the node before that, because it would not start."],
  ],
  "zephyrkeptdatabaseslarge": [
    ["text", "Nothing is lost yet. But the databases in `--keep-databases` are evicted last only while they take at most three quarters of the memory, and the rest of your cache already has less room. `/debug#prefixes` shows what fills them, and how much of that has no TTL. If you need all of it, raise `--memory` or add nodes."],
  ],
  "zephyrmemorylimitnear": [
    ["text", "The node evicts entries early, and the kernel may soon kill it. Its process needs more memory than `--memory`, which limits only the stored data. This says how much it needs, and how much it may have:"],
    ["commands", "zephyr doctor --config /etc/zephyr/zephyr.toml"],
    ["text", "Restart the node with a lower `--memory`, or give it more room."],
  ],
  "zephyrboundnear": [
    ["text", "The node has used over 90% of one of its limits. At the limit, requests wait and then get 429, and new connections get 503. The finding names the limit, and this metric shows how full each one is:"],
    ["commands", "curl -s URL_OF_N5/metrics | grep ^zephyr_saturation_ratio"],
    ["item", "`connections`: check whether the largest client, which the finding names, leaks them. The finding also says what has set the limit: `--connections-max`, the limit of open files, or the container's memory with TLS."],
    ["item", "`requests`: requests are queueing. If this node's CPU use is near 100% or its event loop lags, it lacks CPU time. Otherwise it waits for another node that is slow."],
    ["item", "`peers`: another node takes this one's calls too slowly. Find it by its peer latency on Grafana's Node dashboard."],
    ["item", "`bodies`: too many large values are arriving at once. Raise `--memory`, on which this limit depends."],
    ["item", "`responses`: clients ask for large values faster than they read them. Check their network, or raise `--memory`."],
    ["item", "`buffers`: the memory for all data in flight is used up. Raise `--memory`, or send fewer large values at once."],
  ],
  "zephyrcertificateexpires": [
    ["text", "The warning begins 14 days ahead. Once the certificate has expired, clients cannot connect, or the node cannot reach etcd, depending on which one it is. Check the date:"],
    ["commands", "openssl x509 -enddate -noout -in /etc/zephyr/tls.crt"],
    ["text", "Replace the file with a renewed one. The node reloads it without a restart."],
  ],
  "peer-refuses": [
    ["text", "The network works, but the two sides have different keys or belong to different clusters. First find out whether n5 belongs here, because with your keyring it would serve your keys. Compare the settings on a machine of each side:"],
    ["commands", "zephyr config show --config /etc/zephyr/zephyr.toml"],
    ["item", "If it belongs here, correct the setting that the finding names. A keyring needs no restart. If you were rotating a key, go back to the last step that all nodes had completed."],
    ["item", "If it belongs to another cluster, give another `--cluster` to the one of the two whose data can be lost, and keep their `--join` lists apart."],
    ["item", "If n5 is not running at all, a node of another cluster has taken its address."],
  ],
  "stranger-refused": [
    ["text", "The cluster is not affected. If a sender is a new node of yours, give it the `--gossip-keyring` and `--cluster` of the others. Otherwise, another cluster probably still has one of your addresses in its `--join`."],
  ],
  "seeds-unanswered": [
    ["text", "That is normal for the first node of a cluster, until the second one starts. With `--etcd none`, n5 serves nothing until most of its seeds answer. With an etcd that no other node uses, n5 has founded a cluster of its own, so keep clients away from it. A seed needs the gossip port of a running node, by default 7946, and not its HTTP or peer port. A seed that accepts the connection and closes it usually has another `--gossip-keyring` or `--cluster`."],
  ],
  "wrong-address": [
    ["text", "The node runs, but at one of the addresses that it announces, nothing listens or something else answers. The finding names that address. Correct `--advertise` and restart the node, or forward that port to it."],
  ],
  "settings-differ": [
    ["text", "The finding shows which node has which value, and what follows from that. It is normal while you change a setting or rotate a token. Otherwise, give all nodes the same value."],
    ["text", "No node can detect the following mistakes, so check them yourself:"],
    ["item", "Without `--join`, a node with another `--cluster` or `--etcd` looks like the first node of a new cluster. It only says that it has fewer nodes than `--replicas`."],
    ["item", "Once a node has found its cluster, a wrong seed at which nothing listens looks like a stopped node."],
    ["item", "A wrong HTTP or Redis address in `--advertise` is dialled only by clients, which may be on another network."],
    ["item", "Only the clients know whether they trust the authority of a `--tls-cert`, and which host names it needs."],
    ["item", "A wrong `--state-dir` that is writable looks like the empty folder of a new node."],
    ["item", "A wrong `--zone` looks intended, because no node knows which machines fail together."],
    ["item", "A value that is wrong on all nodes alike makes no difference between them."],
  ],
  "setting-unusable": [
    ["text", "The node serves without that address. A seed in `--join` that is not a gossip port matters once the node has to start while etcd is down. With an `--otlp-endpoint` that takes no spans, your traces are lost. Correct the address, and restart the node."],
  ],
  "upgrade-unfinished": [
    ["text", "Requests work, but some features of the new release are still off. Once every node runs it, and you are sure that you will not roll back, finish the upgrade:"],
    ["commands", "zephyr upgrade status\nzephyr upgrade finish"],
  ],
  "security-unfinished": [
    ["text", "Requests work, but the cluster is not yet protected as you intend. For example, one node may have another keyring, or still accept plaintext. `zephyr health --cluster` says what is left. While you are securing a cluster or rotating a key, go on with its steps. Otherwise give the nodes that it names the same valid keyring, tokens and certificates as the others."],
  ],
  "zone-too-small": [
    ["text", "Each key's replicas are spread across zones, so the nodes of a small zone hold more keys than the others, and evict earlier. Add nodes to that zone until the zones have equal weight, or give its nodes more `--memory`."],
  ],
  "node-drained": [
    ["text", "Requests work, but this node stores nothing, even after a restart. End the drain even if the node is gone, or a later node with that id will stay empty:"],
    ["commands", "zephyr drain n5 --undo"],
  ],
  "node-notice": [
    ["text", "The node reports something that has no entry of its own here, and the finding quotes it. For example, its `--drain-timeout` may be too short to save its data, so that a stop could lose keys. The notice then names the timeout that is needed: restart the node with it."],
  ],
};
