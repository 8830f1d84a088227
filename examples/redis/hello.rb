# Stores a greeting with redis-rb (`gem install redis`), and reads it back.
require "redis"

cache = Redis.new(url: "redis://127.0.0.1:6379", timeout: 5)
cache.set("greeting", "hello from Ruby", ex: 60)
puts cache.get("greeting")
