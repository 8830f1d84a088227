// Redisson's part of test_near_caches_java.py, which describes the program.

import io.netty.channel.Channel;
import java.util.Arrays;
import java.util.Scanner;
import org.redisson.Redisson;
import org.redisson.api.RClientSideCaching;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.client.DefaultNettyHook;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Protocol;

public class NearReader {
    final RedissonClient client;
    final RClientSideCaching cache;
    volatile boolean mustReplace;

    NearReader(String address) {
        var config = new Config().setProtocol(Protocol.RESP3).setCodec(StringCodec.INSTANCE);
        config.useSingleServer().setAddress("redis://" + address);
        config.setNettyHook(new DefaultNettyHook() {
            public void afterChannelInitialization(Channel channel) {
                channel.closeFuture().addListener(closed -> mustReplace = true);
            }
        });
        client = Redisson.create(config);
        cache = client.getClientSideCaching(ClientSideCachingOptions.defaults());
    }

    public static void main(String[] arguments) {
        var reader = new NearReader(arguments[1]);
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            if (arguments[0].equals("advised") && reader.mustReplace) {
                reader.client.shutdown();
                reader = new NearReader(arguments[1]);
            }
            var buckets = Arrays.stream(lines.nextLine().split(" ")).map(reader.cache::getBucket);
            System.out.println(buckets.map(bucket -> bucket.get()).toList());
        }
    }
}
