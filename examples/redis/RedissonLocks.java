// Redisson's locks and its rate limiter.
//
// Its plain lock, write lock and semaphore work in any database. The other locks, expiring permits, the rate limiter and
// RMapCache keep several keys, so they need database 16, and braces around their names. Each such object is then a group
// of at most 1 MiB, so use another client for large maps and caches.
import org.redisson.Redisson;
import org.redisson.api.RateType;
import org.redisson.config.Config;
import org.redisson.config.NameMapper;

void main() {
    // Otherwise Redisson renews several locks in one script, which is refused, and they expire while they are held.
    var config = new Config().setLockWatchdogBatchSize(1);
    // With Sentinel, also set ReadMode.MASTER, because there are no replicas to read from.
    config.useSingleServer().setAddress("redis://127.0.0.1:6379").setDatabase(16);
    config.setNameMapper(new NameMapper() {
        public String map(String name) { return "{" + name + "}"; }
        public String unmap(String name) { return name.substring(1, name.length() - 1); }
    });
    var client = Redisson.create(config);

    var lock = client.getFairLock("report");
    IO.println(lock.tryLock());
    lock.unlock();

    // Stay at or below 5,000 permits for each interval, or the limiter's script can exceed its run time at every call.
    var limiter = client.getRateLimiter("logins");
    limiter.trySetRate(RateType.OVERALL, 1, Duration.ofHours(1));
    IO.println(List.of(limiter.tryAcquire(), limiter.tryAcquire()));
    client.shutdown();
}
