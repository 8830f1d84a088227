// go-redis's part of test_following.py, which describes the program.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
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

func main() {
	var plan struct {
		Proxy string
		Nodes []struct {
			Host string
			Port int
		}
		Lanes    int
		Counters int
		PauseMs  int `json:"pause_ms"`
	}
	if err := json.Unmarshal([]byte(os.Getenv("PLAN")), &plan); err != nil {
		panic(err)
	}
	var nodes []string
	for _, node := range plan.Nodes {
		nodes = append(nodes, fmt.Sprint(node.Host, ":", node.Port))
	}
	clients := map[string]redis.UniversalClient{
		"go-redis/proxy":    redis.NewClient(&redis.Options{Addr: plan.Proxy}),
		"go-redis/sentinel": redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "any", SentinelAddrs: nodes}),
		"go-redis/cluster":  redis.NewClusterClient(&redis.ClusterOptions{Addrs: nodes}),
	}
	for name, client := range clients {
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
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if client, ok := clients[lines.Text()]; ok {
			count, err := scan(client)
			report(lines.Text(), "scan", count, err)
		}
	}
}
