// The Redisson clients of test_atomic_libraries.py, one for each of three Redis URLs in the arguments.
// It prints a line "name=value" for each result, and fails at the first error.
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.NameMapper;

public class TaggedLocks {
    static final int LEASE_MS = 3000, TURNS = 20;
    static final Map<String, Function<RedissonClient, RLock>> LOCKS = Map.of(
        "plain", client -> client.getLock("plain"),
        "write", client -> client.getReadWriteLock("write").writeLock(),
        "fair", client -> client.getFairLock("fair"),
        "fenced", client -> client.getFencedLock("fenced"));
    static final List<RedissonClient> clients = new ArrayList<>();

    interface Turn {
        void take(RedissonClient client) throws Exception;
    }

    static RedissonClient connect(URI url) {
        Config config = new Config().setLockWatchdogBatchSize(1).setLockWatchdogTimeout(LEASE_MS);
        config.setNameMapper(new NameMapper() {
            public String map(String name) { return "{" + name + "}"; }
            public String unmap(String name) { return name.substring(1, name.length() - 1); }
        });
        config.setNettyThreads(2).setThreads(2).useSingleServer()
            .setAddress("redis://" + url.getAuthority()).setDatabase(Integer.parseInt(url.getPath().substring(1)));
        return Redisson.create(config);
    }

    static void print(String name, Object... values) {
        System.out.println(name + "=" + List.of(values));
    }

    static void race(Turn turn) throws Exception {
        List<Callable<Object>> tasks = new ArrayList<>();
        for (RedissonClient client : clients) {
            tasks.add(() -> {
                for (int count = 0; count < TURNS; count++) turn.take(client);
                return null;
            });
        }
        for (var result : Executors.newCachedThreadPool().invokeAll(tasks)) result.get();
    }

    // Two holders at once would lose a count.
    static void contest(String kind, Function<RedissonClient, RLock> lockOf) throws Exception {
        AtomicInteger sections = new AtomicInteger();
        race(client -> {
            RLock lock = lockOf.apply(client);
            lock.lock();
            int seen = sections.get();
            Thread.sleep(5);
            sections.set(seen + 1);
            lock.unlock();
        });
        print(kind + " sections", sections);
    }

    static void renewals(RedissonClient holder, RedissonClient rival) throws Exception {
        RLock read = holder.getReadWriteLock("read").readLock(), shared = rival.getReadWriteLock("read").readLock();
        RLock write = rival.getReadWriteLock("read").writeLock();
        read.lock();
        print("second reader", shared.tryLock());
        shared.unlock();
        LOCKS.values().forEach(lockOf -> lockOf.apply(holder).lock());
        Thread.sleep(2 * LEASE_MS);
        LOCKS.forEach((kind, lockOf) -> handOver(kind, lockOf.apply(holder), lockOf.apply(rival)));
        handOver("read", read, write);
    }

    static void handOver(String kind, RLock held, RLock wanted) {
        boolean whileHeld = wanted.tryLock();
        held.unlock();
        print(kind + " while held and after", whileHeld, wanted.tryLock());
        wanted.unlock();
    }

    static void tokens() throws Exception {
        List<Long> tokens = Collections.synchronizedList(new ArrayList<>());
        race(client -> {
            var lock = client.getFencedLock("tokens");
            tokens.add(lock.lockAndGetToken());
            lock.unlock();
        });
        print("tokens", tokens.toArray());
    }

    static void permits(RedissonClient first, RedissonClient second) throws Exception {
        var here = first.getPermitExpirableSemaphore("permits");
        var there = second.getPermitExpirableSemaphore("permits");
        here.trySetPermits(2);
        String lasting = here.tryAcquire(0, 600, SECONDS), brief = there.tryAcquire(0, LEASE_MS, MILLISECONDS);
        print("permits", lasting != null, brief != null, here.tryAcquire() != null);
        print("permit after an expiry", here.tryAcquire(30, 600, SECONDS) != null);
        print("released permits", there.tryRelease(lasting), there.tryRelease(brief), here.availablePermits());
    }

    static void rates(RedissonClient first, RedissonClient second) throws Exception {
        AtomicInteger granted = new AtomicInteger();
        first.getRateLimiter("hourly").trySetRate(RateType.OVERALL, 25, Duration.ofHours(1));
        race(client -> granted.addAndGet(client.getRateLimiter("hourly").tryAcquire() ? 1 : 0));
        print("granted of 25", granted);
        var limiter = second.getRateLimiter("brief");
        first.getRateLimiter("brief").trySetRate(RateType.OVERALL, 5, Duration.ofMillis(LEASE_MS));
        print("rate", limiter.tryAcquire(5), limiter.tryAcquire(), limiter.tryAcquire(5, Duration.ofSeconds(30)));
    }

    public static void main(String[] args) {
        try {
            for (String url : args) clients.add(connect(URI.create(url)));
            for (String kind : LOCKS.keySet()) contest(kind, LOCKS.get(kind));
            renewals(clients.get(0), clients.get(1));
            tokens();
            permits(clients.get(1), clients.get(2));
            rates(clients.get(2), clients.get(0));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
