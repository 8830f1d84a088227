// Lettuce's part of test_near_caches_java.py, which describes the program.

import io.lettuce.core.RedisClient;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.util.Arrays;
import java.util.Scanner;
import java.util.concurrent.ConcurrentHashMap;

public class NearReader {
    public static void main(String[] arguments) {
        var connection = RedisClient.create("redis://" + arguments[0]).connect();
        var copies = new ConcurrentHashMap<String, String>();
        var cache = ClientSideCaching.enable(CacheAccessor.forMap(copies), connection, TrackingArgs.Builder.enabled());
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            System.out.println(Arrays.stream(lines.nextLine().split(" ")).map(cache::get).toList());
        }
    }
}
