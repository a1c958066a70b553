// The loads of benchmarks/coordination.py, with etcd's own lock recipe and watch client.
package main

import (
	"context"
	"log"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func coordinate(o options) seen {
	ctx, cancel := context.WithTimeout(context.Background(), o.warmUp+o.duration+30*time.Second)
	defer cancel()
	clients := make([]*clientv3.Client, o.connections)
	for number := range clients {
		client, err := clientv3.NewFromURL(o.endpoint)
		check(err)
		clients[number] = client
	}
	if o.op == "lock" {
		return handOver(ctx, clients, o)
	}
	return fanOut(ctx, clients, o)
}

func handOver(ctx context.Context, clients []*clientv3.Client, o options) seen {
	var locks []*concurrency.Mutex
	for _, client := range clients {
		session, err := concurrency.NewSession(client)
		check(err)
		defer session.Close()
		locks = append(locks, concurrency.NewMutex(session, "lock"))
	}
	var (
		running  sync.WaitGroup
		guard    sync.Mutex // a distributed lock does not order memory accesses
		holder   *concurrency.Mutex
		released time.Time
	)
	mark()
	found := newSeen(o, time.Now())
	for _, lock := range locks {
		running.Add(1)
		go func(lock *concurrency.Mutex) {
			defer running.Done()
			for time.Now().Before(found.end) {
				check(lock.Lock(ctx))
				guard.Lock()
				if holder != nil && holder != lock {
					found.record(released, nil)
				}
				holder, released = lock, time.Now()
				guard.Unlock()
				check(lock.Unlock(ctx))
			}
		}(lock)
	}
	running.Wait()
	mark()
	return found
}

func fanOut(ctx context.Context, clients []*clientv3.Client, o options) seen {
	received := make(chan int64, o.inFlight)
	for number := 0; number < o.inFlight; number++ {
		watch := clients[number%len(clients)].Watch(ctx, "watched")
		go func() {
			for response := range watch {
				for _, event := range response.Events {
					received <- event.Kv.ModRevision
				}
			}
			received <- 0 // a watch that ends early fails the load
		}()
	}
	publish := func() {
		response, err := clients[0].Put(ctx, "watched", string(make([]byte, o.value)))
		check(err)
		for number := 0; number < o.inFlight; number++ {
			if <-received != response.Header.Revision {
				log.Fatal("a watcher timed out or received the wrong revision")
			}
		}
	}
	publish() // every watch is established before the clock starts
	mark()
	found := newSeen(o, time.Now())
	for started := time.Now(); started.Before(found.end); started = time.Now() {
		publish()
		found.record(started, nil)
	}
	mark()
	return found
}
