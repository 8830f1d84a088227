// go-redis's part of tests/support/clients/failover.py, which describes the program.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func report(name string, task any, result int64, err error) {
	if err != nil {
		fmt.Printf("%s %v failed %q\n", name, task, err)
	} else {
		fmt.Println(name, task, result)
	}
}

func scan(client redis.UniversalClient) (count int64, err error) {
	var found sync.Map
	list := func(ctx context.Context, part *redis.Client) error {
		keys := part.Scan(ctx, 0, "page:*", 1000).Iterator()
		for keys.Next(ctx) {
			found.Store(keys.Val(), true)
		}
		return keys.Err()
	}
	if cluster, ok := client.(*redis.ClusterClient); ok {
		err = cluster.ForEachMaster(ctx, list)
	} else {
		err = list(ctx, client.(*redis.Client))
	}
	for range found.Range {
		count++
	}
	return count, err
}

func connect(way string, addresses []string) redis.UniversalClient {
	switch way {
	case "proxy":
		return redis.NewClient(&redis.Options{Addr: addresses[0]})
	case "sentinel":
		// Whenever it learns of another master, it closes the connections that are in use. By default, it would then
		// repeat their commands. Each new connection asks a sentinel, so no order of events rules that out.
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "any", SentinelAddrs: addresses, MaxRetries: -1})
	default:
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
	}
}

func main() {
	var plan struct {
		Lanes    int
		Counters int
		PauseMs  int `json:"pause_ms"`
	}
	if err := json.Unmarshal([]byte(os.Getenv("PLAN")), &plan); err != nil {
		panic(err)
	}
	clients := map[string]redis.UniversalClient{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		order, name := words[0], words[1]
		if order == "scan" {
			count, err := scan(clients[name])
			report(name, "scan", count, err)
			continue
		}
		client := connect(strings.Split(name, "/")[1], words[2:])
		clients[name] = client
		for lane := range plan.Lanes {
			go func() {
				for step := 0; ; step++ {
					result, err := client.Incr(ctx, fmt.Sprintf("step:%s:%d:%d", name, lane, step%plan.Counters)).Result()
					report(name, lane, result, err)
					time.Sleep(time.Duration(plan.PauseMs) * time.Millisecond)
				}
			}()
		}
	}
}
