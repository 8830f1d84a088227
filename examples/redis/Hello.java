// Stores a greeting with Jedis (redis.clients:jedis), and reads it back.
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;

void main() {
    var config = DefaultJedisClientConfig.builder().timeoutMillis(5000).build();
    try (var cache = RedisClient.builder().hostAndPort("127.0.0.1", 6379).clientConfig(config).build()) {
        cache.setex("greeting", 60, "hello from Java");
        IO.println(cache.get("greeting"));
    }
}
