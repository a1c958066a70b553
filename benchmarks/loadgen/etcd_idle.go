// The clients of benchmarks/idle_fleet.py, with etcd's own keep-alives. idle_fleet_load.py describes the output.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func register(ctx context.Context, client *clientv3.Client, key string, ttl int64) {
	lease, err := client.Grant(ctx, ttl)
	check(err)
	renewals, err := client.KeepAlive(ctx, lease.ID)
	check(err)
	go func() {
		for range renewals {
		}
	}()
	_, err = client.Put(ctx, key, "address", clientv3.WithLease(lease.ID))
	check(err)
}

func idle(o options) {
	ctx := context.Background()
	services := fmt.Sprintf("services/%d/", os.Getpid())
	configOf := func(number int) string {
		if o.ownKeys {
			return fmt.Sprintf("config/%d/%d", os.Getpid(), number)
		}
		return "config/shared"
	}
	rand.Seed(time.Now().UnixNano())
	clients := make([]*clientv3.Client, o.connections)
	watches := make([]clientv3.WatchChan, o.connections)
	var starting sync.WaitGroup
	for number := range clients {
		starting.Add(1)
		go func(number int) {
			defer starting.Done()
			time.Sleep(time.Duration(rand.Float64() * float64(o.warmUp)))
			client, err := clientv3.NewFromURL(o.endpointOf(number))
			check(err)
			register(ctx, client, fmt.Sprint(services, number), o.ttl)
			clients[number], watches[number] = client, client.Watch(ctx, configOf(number))
		}(number)
	}
	starting.Wait()
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)

	registered, err := clients[0].Get(ctx, services, clientv3.WithPrefix())
	check(err)
	for number, client := range clients {
		if o.ownKeys || number == 0 {
			go func(client *clientv3.Client, key string) {
				_, err := client.Put(ctx, key, "changed")
				check(err)
			}(client, configOf(number))
		}
	}
	for _, watch := range watches {
		if len((<-watch).Events) == 0 {
			log.Fatal("a watch ended early")
		}
	}
	fmt.Println(o.connections - len(registered.Kvs))
}
