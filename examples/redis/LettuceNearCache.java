// A near cache with Lettuce. It reads the keys that you type, several to a line.
//
// Lettuce reconnects without tracking, and would then serve outdated copies indefinitely. The listener prevents that.
// Lettuce also ignores the message that invalidates everything. The node makes up for that by naming each key too, but
// it cannot with BCAST or when it is short of memory. So do not use BCAST, and let the entries of your map expire.
import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.ClientSideCaching;

void main() {
    try (var client = RedisClient.create("redis://127.0.0.1:6379")) {
        var connection = client.connect();
        var copies = new ConcurrentHashMap<String, String>();
        var cache = ClientSideCaching.enable(CacheAccessor.forMap(copies), connection, TrackingArgs.Builder.enabled());
        connection.addListener(new RedisConnectionStateListener() {
            public void onRedisDisconnected(RedisChannelHandler<?, ?> handler) {
                copies.clear();
            }

            public void onRedisConnected(RedisChannelHandler<?, ?> handler, SocketAddress address) {
                connection.async().clientTracking(TrackingArgs.Builder.enabled()).whenComplete((ok, error) -> {
                    copies.clear();
                    if (error != null && connection.isOpen()) {  // A starting node may refuse.
                        CompletableFuture.delayedExecutor(1, TimeUnit.SECONDS).execute(() -> onRedisConnected(handler, address));
                    }
                });
            }
        });
        for (String line; (line = IO.readln()) != null; ) {
            IO.println(Arrays.stream(line.split(" ")).map(cache::get).toList());
        }
    }
}
