// Lettuce's part of test_near_caches_java.py, which describes the program.

import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.net.SocketAddress;
import java.util.Arrays;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

public class NearReader {
    public static void main(String[] arguments) {
        var connection = RedisClient.create("redis://" + arguments[1]).connect();
        var copies = new ConcurrentHashMap<String, String>();
        var cache = ClientSideCaching.enable(CacheAccessor.forMap(copies), connection, TrackingArgs.Builder.enabled());
        if (arguments[0].equals("advised")) {
            connection.addListener(new RedisConnectionStateListener() {
                public void onRedisDisconnected(RedisChannelHandler<?, ?> handler) {
                    copies.clear();
                }

                public void onRedisConnected(RedisChannelHandler<?, ?> handler, SocketAddress address) {
                    connection.async().clientTracking(TrackingArgs.Builder.enabled()).whenComplete((ok, error) -> {
                        copies.clear();
                        if (error != null && connection.isOpen()) {  // A starting node of 0.6.0 refuses.
                            CompletableFuture.delayedExecutor(1, SECONDS).execute(() -> onRedisConnected(handler, address));
                        }
                    });
                }
            });
        }
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            System.out.println(Arrays.stream(lines.nextLine().split(" ")).map(cache::get).toList());
        }
    }
}
