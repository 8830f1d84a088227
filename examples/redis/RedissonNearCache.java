// A near cache with Redisson. It reads the keys that you type, several to a line.
//
// Redisson reconnects without tracking, and would then serve outdated copies indefinitely, whatever their timeToLive.
// So the near cache gets a client of its own, which is replaced when any of its connections has closed. Redisson also
// ignores the message that invalidates everything, so do not use BCAST, and replace the client from time to time.
import io.netty.channel.Channel;
import org.redisson.Redisson;
import org.redisson.api.RClientSideCaching;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.client.DefaultNettyHook;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Protocol;

static class NearCache {
    final RedissonClient client;
    final RClientSideCaching copies;
    volatile boolean mustReplace;

    NearCache() {
        var config = new Config().setProtocol(Protocol.RESP3).setCodec(StringCodec.INSTANCE);
        config.useSingleServer().setAddress("redis://127.0.0.1:6379");
        config.setNettyHook(new DefaultNettyHook() {
            public void afterChannelInitialization(Channel channel) {
                channel.closeFuture().addListener(closed -> mustReplace = true);
            }
        });
        client = Redisson.create(config);
        copies = client.getClientSideCaching(ClientSideCachingOptions.defaults());
    }
}

void main() {
    var cache = new NearCache();
    for (String line; (line = IO.readln()) != null; ) {
        if (cache.mustReplace) {
            cache.client.shutdown();
            cache = new NearCache();
        }
        IO.println(Arrays.stream(line.split(" ")).map(cache.copies::getBucket).map(bucket -> bucket.get()).toList());
    }
    cache.client.shutdown();
}
