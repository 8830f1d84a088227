/** Written by `make reference` from docs/runbook.md. */

export const RUNBOOK = {
  "zephyroutvoted": [
    ["text", "Requests fail, because the silent nodes may be serving on the other side of a partition. First check whether those machines are really down. If they run, repair the network, because evicting nodes that run makes two sides."],
    ["text", "If they are down, start them, and the cluster recovers by itself. To go on without them, run this at a surviving node:"],
    ["commands", "zephyr evict --silent"],
    ["text", "That command needs a working etcd. If etcd ran on the lost machines, it has lost its majority too, so first start an empty one. Leave the surviving nodes running, because they write their ring into it:"],
    ["item", "Stop the surviving member of etcd, and move its data folder aside."],
    ["item", "Set its `ETCD_INITIAL_CLUSTER` to that member alone, and start it."],
    ["item", "Keep the old members stopped for good, and add new ones later."],
    ["text", "Either way, the machines have lost what was in their memory. Afterwards, read what `zephyr health --cluster` says about lost data."],
  ],
  "members-awaited": [
    ["text", "Requests fail, because that data would be worthless if the running nodes went on alone. Start the nodes that the finding names. If they will never return, check that they are really down, and end the wait. This gives up the data of all absent nodes."],
    ["commands", "zephyr evict --silent"],
  ],
  "zephyrdatalost": [
    ["text", "More nodes failed together than the replicas could cover. The cluster works again, so the health check passes, but it keeps a report for 24 hours. The report counts slots, and a tenth of the slots is about a tenth of your keys. `zephyr explain KEY` says whether a particular key is affected."],
    ["item", "A slot is `lost` if all its owners were lost. Its keys miss until your application writes them again."],
    ["item", "A slot is `at-risk`, or \"may have lost\" writes, if two owners were lost. If the third had missed a write, that key is gone or has an older value. Usually it has missed none."],
    ["text", "An older value is the greater danger, because nothing looks wrong. So if slots are at risk, flush the prefixes in which one would do harm, in each database:"],
    ["commands", "zephyr flush --prefix price:"],
    ["text", "To prevent a repeat, give nodes that can fail together the same `--zone`, or raise `--replicas`. A write with a lower quorum than `--write-quorum` can be lost without a report."],
  ],
  "nodes-down": [
    ["text", "Start them again, or start new nodes under any id, and check that they have joined:"],
    ["commands", "zephyr members"],
    ["text", "If you want the smaller cluster, just wait: after an hour, only a dated line remains. Next time, stop such nodes with SIGTERM, which does not count as a failure."],
  ],
  "zephyrerrors": [
    ["text", "Look for another finding that explains the errors, and then list them with `zephyr top --show errors`:"],
    ["item", "With \"replicas can be reached\", too many of the key's owners are down. Start those nodes."],
    ["item", "With `deadline-passed`, the node was paused or too busy. Look for swapping or a lack of CPU time."],
    ["item", "With `outcome unknown`, another node answered too slowly. Find it by its peer latency in Grafana, and restart or drain it."],
  ],
  "value-too-large": [
    ["text", "A refused write leaves the key's old value in place, and many libraries hide the error. So besides storing smaller values or raising the limit on all nodes, delete the keys that the client could not overwrite."],
  ],
  "zephyrcopiesmissing": [
    ["text", "That is normal after a node has joined, left or died. The alert means that the copying has made no progress for ten minutes. `zephyr members` shows how many slots each node still has to fetch. If a number does not fall, check that this node reaches the others on TCP port 7846. If it does, restart it."],
  ],
  "zephyretcdreadonly": [
    ["text", "If `etcdctl alarm list` shows `NOSPACE`, delete whatever has filled etcd. Then reclaim the space, and clear the alarm:"],
    ["commands", "etcdctl compaction --physical \"$(etcdctl get / -w json | jq .header.revision)\"\netcdctl defrag --cluster\netcdctl alarm disarm"],
  ],
  "zephyretcdaway": [
    ["text", "Reads and writes work, but if a node dies now, its replicas are not replaced. The finding names the reason and its remedy, and `zephyr doctor` tries each address from a node's machine."],
    ["text", "To replace a member of etcd, run `etcdctl member remove` for the old one, and `etcdctl member add` for the new one. Then set up the new machine, with the variables that this has printed. Running nodes follow by themselves, but a starting node knows only `--etcd`, so keep that setting current."],
    ["text", "To restore etcd from a backup, first stop all of its old members, and start the new ones at addresses that are in `--etcd`."],
  ],
  "zephyrboundnear": [
    ["text", "At the limit, requests wait and are then refused. The finding names the limit:"],
    ["item", "For `connections`, check whether the largest client leaks them."],
    ["item", "For `requests`, the node lacks CPU time, or waits for another node that is slow."],
    ["item", "For `peers`, another node takes this one's calls too slowly."],
    ["item", "For `bodies`, `responses` or `buffers`, too many large values are in flight. Raise `--memory`, on which these limits depend."],
  ],
};
