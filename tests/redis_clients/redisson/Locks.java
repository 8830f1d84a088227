// The Redisson clients of test_redisson.py. Arguments: the seconds to run, a Redis port, and the Sentinel ports.
// It prints "started" once it holds its locks, and at the end a line "name=value" for each result.
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RSemaphore;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;

public class Locks {
    static final int PERMITS = 2;
    static final Map<String, Object> results = new ConcurrentSkipListMap<>();
    static final Map<String, AtomicInteger> inside = new ConcurrentSkipListMap<>();
    static final ReentrantReadWriteLock pause = new ReentrantReadWriteLock(true);
    static long startMs, endMs;

    static RedissonClient bySentinel(String[] args, int batchSize) {
        Config config = new Config().setLockWatchdogBatchSize(batchSize).setNettyThreads(2).setThreads(2);
        var servers = config.useSentinelServers().setMasterName("mymaster").setReadMode(ReadMode.MASTER);
        for (int at = 2; at < args.length; at++) servers.addSentinelAddress("redis://127.0.0.1:" + args[at]);
        return Redisson.create(config);
    }

    static RedissonClient standalone(String port, int batchSize) {
        Config config = new Config().setLockWatchdogBatchSize(batchSize).setNettyThreads(2).setThreads(2);
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        return Redisson.create(config);
    }

    static void count(String name) {
        results.merge(name, 1, (one, other) -> (Integer) one + (Integer) other);
    }

    static void section(String name) throws InterruptedException {
        AtomicInteger holders = inside.computeIfAbsent(name, unused -> new AtomicInteger());
        results.merge(name + " holders", holders.incrementAndGet(), (one, other) -> Math.max((Integer) one, (Integer) other));
        Thread.sleep(20);
        holders.decrementAndGet();
        count(name + (System.currentTimeMillis() - startMs > (endMs - startMs) * 0.8 ? " late" : " early"));
    }

    static Thread repeating(Callable<?> action) {
        Thread thread = new Thread(() -> {
            while (System.currentTimeMillis() < endMs) {
                try {
                    action.call();
                } catch (Exception error) {
                    count("errors");
                    results.put("last error", String.valueOf(error).replace('\n', ' '));
                }
            }
        });
        thread.start();
        return thread;
    }

    static void contest(RedissonClient client, List<Thread> threads) {
        RLock lock = client.getLock("contested");
        RSemaphore semaphore = client.getSemaphore("permits");
        threads.add(repeating(() -> {
            if (!lock.tryLock(1, TimeUnit.SECONDS)) return null;
            try {
                lock.lock();
                section("lock");
            } finally {
                while (lock.isHeldByCurrentThread()) lock.unlock();
            }
            return null;
        }));
        threads.add(repeating(() -> {
            pause.readLock().lock();
            try {
                if (!semaphore.tryAcquire(Duration.ofSeconds(1))) return null;
                section("semaphore");
                semaphore.release();
            } catch (RedisException error) {
                count("semaphore errors");
                throw error;
            } finally {
                pause.readLock().unlock();
            }
            return null;
        }));
    }

    // A permit has no lease, so a call that was in flight at the killed node can lose one.
    static void replacePermits(RSemaphore semaphore) {
        pause.writeLock().lock();
        int missing = PERMITS - semaphore.availablePermits();
        results.put("missing permits", missing);
        if (missing > 0) semaphore.release(missing);
        pause.writeLock().unlock();
    }

    static void firstCall(String name, Callable<?> action) throws Exception {
        try {
            results.put(name, action.call());
        } catch (RedisException error) {
            results.put(name, "refused");
        }
    }

    static void tryOthers(RedissonClient client) throws Exception {
        firstCall("read lock", () -> client.getReadWriteLock("read").readLock().tryLock());
        firstCall("fair lock", () -> client.getFairLock("fair").tryLock());
        firstCall("fenced lock", () -> client.getFencedLock("fenced").tryLock());
        firstCall("expiring permits", () -> client.getPermitExpirableSemaphore("expiring").tryAcquire());
        firstCall("map cache", () -> client.getMapCache("map").put("a", "b", 1, TimeUnit.MINUTES));
        firstCall("rate limiter", () -> {
            client.getRateLimiter("rate").trySetRate(RateType.OVERALL, 5, Duration.ofSeconds(1));
            return client.getRateLimiter("rate").tryAcquire();
        });
        firstCall("forced unlock", () -> client.getLock("forced").tryLock() && client.getLock("forced").forceUnlock());
    }

    public static void main(String[] args) throws Exception {
        RedissonClient holder = bySentinel(args, 1), other = bySentinel(args, 1), rival = standalone(args[1], 1);
        RedissonClient careless = standalone(args[1], new Config().getLockWatchdogBatchSize());
        tryOthers(rival);
        rival.getSemaphore("permits").trySetPermits(PERMITS);

        Map<String, RLock> held = new ConcurrentSkipListMap<>();
        for (String name : List.of("{one}a", "{one}b", "lone")) held.put(name, holder.getLock(name));
        for (String name : List.of("{two}a", "{two}b", "apart", "away")) held.put(name, careless.getLock(name));
        held.put("written", holder.getReadWriteLock("written").writeLock());
        for (RLock lock : held.values()) lock.lock();
        held.get("lone").lock();
        startMs = System.currentTimeMillis();
        endMs = startMs + 1000 * Long.parseLong(args[0]);
        System.out.println("started");

        List<Thread> threads = new ArrayList<>();
        for (RedissonClient client : List.of(holder, other, rival)) contest(client, threads);
        threads.add(repeating(() -> {
            for (String name : held.keySet()) {
                RLock lock = name.equals("written") ? rival.getReadWriteLock(name).writeLock() : rival.getLock(name);
                if (lock.tryLock(0, 1, TimeUnit.MILLISECONDS)) results.put("lost " + name, true);
            }
            Thread.sleep(500);
            return null;
        }));
        Thread.sleep((endMs - startMs) / 2);
        replacePermits(rival.getSemaphore("permits"));
        for (Thread thread : threads) thread.join();

        held.get("lone").unlock();
        results.put("free after one of two unlocks", rival.getLock("lone").tryLock());
        for (String name : List.of("{one}a", "{one}b", "lone", "apart", "written")) {
            firstCall("released " + name, () -> {
                held.get(name).unlock();
                return !rival.getLock(name).isLocked();
            });
        }
        results.forEach((name, value) -> System.out.println(name + "=" + value));
        System.exit(0);
    }
}
