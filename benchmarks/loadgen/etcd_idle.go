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
	services, config := fmt.Sprintf("services/%d/", os.Getpid()), fmt.Sprintf("config/%d", os.Getpid())
	rand.Seed(time.Now().UnixNano())
	clients := make([]*clientv3.Client, o.connections)
	watches := make([]clientv3.WatchChan, o.connections)
	var starting sync.WaitGroup
	for number := range clients {
		starting.Add(1)
		go func(number int) {
			defer starting.Done()
			time.Sleep(time.Duration(rand.Float64() * float64(o.warmUp)))
			client, err := clientv3.NewFromURL(o.endpoint)
			check(err)
			register(ctx, client, fmt.Sprint(services, number), o.ttl)
			clients[number], watches[number] = client, client.Watch(ctx, config)
		}(number)
	}
	starting.Wait()
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)

	registered, err := clients[0].Get(ctx, services, clientv3.WithPrefix())
	check(err)
	_, err = clients[0].Put(ctx, config, "changed")
	check(err)
	for _, watch := range watches {
		if len((<-watch).Events) == 0 {
			log.Fatal("a watch ended early")
		}
	}
	fmt.Println(o.connections - len(registered.Kvs))
}
