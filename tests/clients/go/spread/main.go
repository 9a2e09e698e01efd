// Spreads calls over the given endpoints with etcd's Go client. Run by
// tests/cases/memory_limit/unequal.rs while one member cannot serve. A failed call panics.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

// The client takes the endpoints in turn, so each kind of call is made several times in a row.
const repeats = 9

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	client := must(etcd.New(etcd.Config{Endpoints: os.Args[1:]}))
	lease := must(client.Grant(ctx, 600)).ID
	written := etcd.Compare(etcd.Version("spread"), "=", repeats)
	calls := []func() bool{
		func() bool { return must(client.Put(ctx, "spread", "")).Header.Revision > 1 },
		func() bool { return must(client.Get(ctx, "spread")).Kvs[0].Version == repeats },
		func() bool { return must(client.Txn(ctx).If(written).Commit()).Succeeded },
		func() bool { return must(client.KeepAliveOnce(ctx, lease)).TTL == 600 },
		func() bool { return must(client.TimeToLive(ctx, lease)).TTL > 0 },
		func() bool { return len(must(client.MemberList(ctx)).Members) == 3 },
		func() bool {
			watcher := etcd.NewWatcher(client)
			defer watcher.Close()
			from := etcd.WithRev(must(client.Put(ctx, "watched", "")).Header.Revision)
			return len((<-watcher.Watch(ctx, "watched", from)).Events) == 1
		},
	}
	for kind, call := range calls {
		for range repeats {
			if !call() {
				panic(fmt.Sprint("a wrong answer to call ", kind))
			}
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
