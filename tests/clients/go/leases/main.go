// Keeps 10,000 leases of 10 s alive with etcd's Go client, a key each. Run by
// tests/cases/cluster/go_client.rs with an endpoint and the name of a fault as arguments. It prints
// the name and waits for a line that confirms the fault. A lost lease or key panics.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	leases   = 10_000
	ttl      = 10
	granters = 200
	// A new leader gives every lease its TTL and an election timeout. One that lives this long has
	// been renewed by that leader.
	proof = (ttl + 3) * time.Second
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	// The dial timeout also limits the wait for a lease's first renewal.
	client := must(etcd.New(etcd.Config{Endpoints: os.Args[1:2], DialTimeout: ttl * time.Second}))
	var until atomic.Pointer[time.Time]
	var granting, unproven sync.WaitGroup
	unproven.Add(leases)
	keep := func(key string, renewals <-chan *etcd.LeaseKeepAliveResponse) {
		prove := sync.OnceFunc(unproven.Done)
		for range renewals {
			if end := until.Load(); end != nil && time.Now().After(*end) {
				prove()
			}
		}
		panic(fmt.Sprintf("the lease of %s is lost; after the fault: %t", key, until.Load() != nil))
	}
	for first := range granters {
		granting.Go(func() {
			for number := first; number < leases; number += granters {
				key, lease := fmt.Sprint("held/", number), must(client.Grant(ctx, ttl)).ID
				go keep(key, must(client.KeepAlive(context.Background(), lease)))
				must(client.Put(ctx, key, "", etcd.WithLease(lease)))
			}
		})
	}
	granting.Wait()
	fmt.Println(os.Args[2])
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
	end := time.Now().Add(proof)
	until.Store(&end)
	unproven.Wait()
	left := must(client.Get(ctx, "held/", etcd.WithPrefix(), etcd.WithCountOnly())).Count
	if left != leases {
		panic(fmt.Sprintf("%d of %d keys are left", left, leases))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
