// Redisson's part of test_near_caches_java.py, which describes the program.

import org.redisson.Redisson;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Protocol;

void main(String[] arguments) {
    var config = new Config().setProtocol(Protocol.RESP3).setCodec(StringCodec.INSTANCE);
    config.useSingleServer().setAddress("redis://" + arguments[0]);
    var cache = Redisson.create(config).getClientSideCaching(ClientSideCachingOptions.defaults());
    for (String line; (line = IO.readln()) != null; ) {
        IO.println(Arrays.stream(line.split(" ")).map(cache::getBucket).map(bucket -> bucket.get()).toList());
    }
}
