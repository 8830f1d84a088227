// The part of Lettuce and Jedis in tests/support/clients/failover.py, which describes the program.
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanArgs;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import io.lettuce.core.resource.ClientResources;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.json.JSONObject;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.params.ScanParams;

public class Application {
    record Client(Function<String, Long> increment, Callable<Integer> scan) {}

    static final JSONObject PLAN = new JSONObject(System.getenv("PLAN"));
    static final Map<String, Client> CLIENTS = new ConcurrentHashMap<>();
    static final ClientResources RESOURCES = ClientResources.create();

    static Client lettuce(RedisClusterCommands<String, String> commands) {
        var pages = ScanArgs.Builder.matches("page:*").limit(1000);
        return new Client(commands::incr, () -> (int) ScanIterator.scan(commands, pages).stream().distinct().count());
    }

    static Client lettuceSentinel(List<HostAndPort> nodes) {
        var uri = RedisURI.builder().withSentinelMasterId("any");
        nodes.forEach(node -> uri.withSentinel(node.getHost(), node.getPort()));
        return lettuce(RedisClient.create(RESOURCES, uri.build()).connect().sync());
    }

    /** With its defaults, Lettuce 6 never asks for the map again, and waits a minute for a node that is gone. */
    static Client lettuceCluster(List<HostAndPort> nodes, boolean hasDefaults) {
        var uris = nodes.stream().map(node -> RedisURI.create(node.getHost(), node.getPort())).toList();
        if (hasDefaults) {
            return lettuce(RedisClusterClient.create(RESOURCES, uris).connect().sync());
        }
        uris.forEach(uri -> uri.setTimeout(Duration.ofSeconds(2)));
        var client = RedisClusterClient.create(RESOURCES, uris);
        var refresh = ClusterTopologyRefreshOptions.builder()
            .enableAllAdaptiveRefreshTriggers()
            .enablePeriodicRefresh(Duration.ofSeconds(5));
        var options = ClusterClientOptions.builder()
            .topologyRefreshOptions(refresh.build())
            .nodeFilter(node -> !node.is(NodeFlag.FAIL))
            .validateClusterNodeMembership(false);
        client.setOptions(options.build());
        return lettuce(client.connect().sync());
    }

    static Client jedisSentinel(List<HostAndPort> nodes) {
        var pool = new JedisSentinelPool("any", new HashSet<>(nodes.stream().map(HostAndPort::toString).toList()));
        Function<String, Long> increment = key -> {
            try (var jedis = pool.getResource()) {
                return jedis.incr(key);
            }
        };
        return new Client(increment, () -> {
            var found = new HashSet<String>();
            try (var jedis = pool.getResource()) {
                var cursor = ScanParams.SCAN_POINTER_START;
                do {
                    var page = jedis.scan(cursor, new ScanParams().match("page:*").count(1000));
                    found.addAll(page.getResult());
                    cursor = page.getCursor();
                } while (!cursor.equals(ScanParams.SCAN_POINTER_START));
            }
            return found.size();
        });
    }

    static Client jedisCluster(List<HostAndPort> nodes) {
        var cluster = new JedisCluster(new HashSet<>(nodes));
        return new Client(cluster::incr, () -> cluster.scanIteration(1000, "page:*").collect(new HashSet<>()).size());
    }

    static void report(String name, Object task, Callable<?> call) {
        Object result;
        try {
            result = call.call();
        } catch (Exception error) {
            result = "failed " + JSONObject.quote(error.toString());
        }
        System.out.println(name + " " + task + " " + result);
    }

    static void count(String name, int lane) {
        for (int step = 0; ; step++) {
            var key = "step:" + name + ":" + lane + ":" + step % PLAN.getInt("counters");
            report(name, lane, () -> CLIENTS.get(name).increment().apply(key));
            try {
                Thread.sleep(PLAN.getInt("pause_ms"));
            } catch (InterruptedException interruption) {
                return;
            }
        }
    }

    static void start(String name, List<HostAndPort> nodes) {
        var parts = name.split("/");
        CLIENTS.put(name, switch (parts[0] + "/" + parts[1]) {
            case "lettuce/sentinel" -> lettuceSentinel(nodes);
            case "lettuce/cluster" -> lettuceCluster(nodes, name.endsWith("defaults"));
            case "jedis/sentinel" -> jedisSentinel(nodes);
            case "jedis/cluster" -> jedisCluster(nodes);
            default -> throw new IllegalArgumentException(name);
        });
        for (int lane = 0; lane < PLAN.getInt("lanes"); lane++) {
            int own = lane;
            new Thread(() -> count(name, own)).start();
        }
    }

    public static void main(String[] arguments) {
        Logger.getLogger("").setLevel(Level.SEVERE);
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            var words = List.of(line.split(" "));
            var name = words.get(1);
            if (words.get(0).equals("start")) {
                new Thread(() -> start(name, words.stream().skip(2).map(HostAndPort::from).toList())).start();
            } else {
                new Thread(() -> report(name, "scan", CLIENTS.get(name).scan())).start();
            }
        });
        System.exit(0);
    }
}
