// Stores a greeting with go-redis (`go get github.com/redis/go-redis/v9`), and reads it back.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ctx := context.Background()
	cache := redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379", ReadTimeout: 5 * time.Second})
	defer cache.Close()

	if err := cache.Set(ctx, "greeting", "hello from Go", time.Minute).Err(); err != nil {
		log.Fatal(err)
	}
	greeting, err := cache.Get(ctx, "greeting").Result()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(greeting)
}
