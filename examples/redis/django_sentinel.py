"""Settings for django-redis with Sentinel. The host in `LOCATION` is the service name."""

from redis.backoff import NoBackoff
from redis.retry import Retry

SECURITY: dict[str, object] = {}  # In a secured cluster: {"password": token, "ssl": True, "ssl_ca_certs": "ca.crt"}
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://mymaster/1",  # Also with TLS, because rediss:// makes redis-py raise TypeError.
        "OPTIONS": {
            "CLIENT_CLASS": "django_redis.client.SentinelClient",
            "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
            "SENTINELS": [("127.0.0.1", 26379), ("127.0.0.1", 26380), ("127.0.0.1", 26381)],
            "SENTINEL_KWARGS": {"socket_timeout": 5, "retry": Retry(NoBackoff(), 0), **SECURITY},
            "CONNECTION_POOL_KWARGS": {"socket_timeout": 5, **SECURITY},
        },
    }
}
