// An application with one rueidis client for each address. bench/rows/near.py describes its plan and its rounds.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/rueidis"
)

const (
	ttl       = time.Hour
	batchKeys = 100
)

var ctx = context.Background()

var plan struct {
	Addresses  []string
	Keys       []string
	Sizes      []int
	Callers    int
	WriteShare float64 `json:"write_share"`
	Tracks     bool
}

var longestValue string

type counts struct{ reads, hits, failed atomic.Int64 }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func write(client rueidis.Client, number int) rueidis.Completed {
	return client.B().Set().Key(plan.Keys[number]).Value(longestValue[:plan.Sizes[number]]).Build()
}

// Writes all keys, and reads them into each near cache.
func prepare(clients []rueidis.Client) {
	for first := 0; first < len(plan.Keys); first += batchKeys {
		var writes rueidis.Commands
		for number := first; number < min(first+batchKeys, len(plan.Keys)); number++ {
			writes = append(writes, write(clients[0], number))
		}
		for _, result := range clients[0].DoMulti(ctx, writes...) {
			must(result.ToString())
		}
	}
	if !plan.Tracks {
		return
	}
	time.Sleep(time.Second) // Until all owners have reported those writes, they would invalidate the copies.
	var all sync.WaitGroup
	for _, client := range clients {
		all.Go(func() {
			for keys := range slices.Chunk(plan.Keys, batchKeys) {
				must(rueidis.MGetCache(client, ctx, ttl, keys))
			}
		})
	}
	all.Wait()
}

// Sends one request for a Zipf-distributed key, as Data.pick of load.py chooses it.
func request(client rueidis.Client, count *counts) {
	number := int(math.Pow(float64(len(plan.Keys)+1), rand.Float64()) - 1)
	if rand.Float64() < plan.WriteShare {
		if client.Do(ctx, write(client, number)).Error() != nil {
			count.failed.Add(1)
		}
		return
	}
	result := client.DoCache(ctx, client.B().Get().Key(plan.Keys[number]).Cache(), ttl)
	if value, err := result.ToString(); err != nil || len(value) != plan.Sizes[number] {
		count.failed.Add(1)
		return
	}
	count.reads.Add(1)
	if result.IsCacheHit() {
		count.hits.Add(1)
	}
}

// Sends requests until the end: at random moments with this mean distance, or without a pause if it is 0.
func call(client rueidis.Client, end time.Time, meanPause float64, count *counts) {
	for due := time.Now(); ; request(client, count) {
		due = due.Add(time.Duration(rand.ExpFloat64() * meanPause))
		if due.After(end) || time.Now().After(end) {
			return
		}
		time.Sleep(time.Until(due))
	}
}

func main() {
	orders := json.NewDecoder(os.Stdin)
	must(0, orders.Decode(&plan))
	longestValue = strings.Repeat("v", slices.Max(plan.Sizes))
	var clients []rueidis.Client
	for _, address := range plan.Addresses {
		options := rueidis.ClientOption{InitAddress: []string{address}, DisableCache: !plan.Tracks}
		clients = append(clients, must(rueidis.NewClient(options)))
	}
	prepare(clients)
	fmt.Println("{}")
	var round struct {
		Seconds float64
		PerS    float64 `json:"per_s"`
	}
	for orders.Decode(&round) == nil {
		var count counts
		var callers sync.WaitGroup
		end, meanPause := time.Now().Add(time.Duration(round.Seconds*float64(time.Second))), 0.0
		if round.PerS > 0 {
			meanPause = float64(plan.Callers) / round.PerS * float64(time.Second)
		}
		for caller := range plan.Callers {
			callers.Go(func() { call(clients[caller%len(clients)], end, meanPause, &count) })
		}
		callers.Wait()
		fmt.Printf(`{"reads": %d, "hits": %d, "failed": %d}`+"\n", count.reads.Load(), count.hits.Load(), count.failed.Load())
	}
}
