// Lettuce as a cluster client. With its default settings, it never stops asking a failed node, just as with a real
// Redis Cluster. Leave it at RESP3, its default: with RESP2, it can stay at a node that is cut off from the others.
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;

void main() {
    var uris = List.of(RedisURI.create("127.0.0.1", 7379), RedisURI.create("127.0.0.1", 7380));
    // Set the timeout on each URI, not on the connection. Otherwise a refresh can wait a minute for a node that hangs.
    uris.forEach(uri -> uri.setTimeout(Duration.ofSeconds(2)));
    var refresh = ClusterTopologyRefreshOptions.builder()
        .enableAllAdaptiveRefreshTriggers()
        .enablePeriodicRefresh(Duration.ofSeconds(5));
    var options = ClusterClientOptions.builder()
        .topologyRefreshOptions(refresh.build())
        .nodeFilter(node -> !node.is(NodeFlag.FAIL))  // or scans and flushes fail while a node is down
        .validateClusterNodeMembership(false);        // follow a MOVED to a node that has just joined
    try (var client = RedisClusterClient.create(uris)) {
        client.setOptions(options.build());
        var cache = client.connect().sync();
        cache.setex("greeting", 60, "hello from Lettuce");
        IO.println(cache.get("greeting"));
    }
}
