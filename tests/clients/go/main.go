// Drives the server at 127.0.0.1:PORT with etcd's own Go client, as its users do. Started by
// tests/cases/clients.rs, against real etcd, too, with the port as its argument. When it says
// `restart`, the server is stopped and started again, and then told so in a line. What does not
// hold panics.
package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
)

// What never comes ends the story.
const limit = 60 * time.Second

var ctx context.Context

func main() {
	var stop context.CancelFunc
	ctx, stop = context.WithTimeout(context.Background(), 4*limit)
	defer stop()
	client := connect()
	defer client.Close()
	keys(client)
	transactions(client)
	leases(client)
	watches(client)
	large(client)
	locks(client)
	elections(client)
	node(client)
	compaction(client)
	restart(client)
	fmt.Println("the Go story holds")
}

func connect() *etcd.Client {
	return must(etcd.New(etcd.Config{
		Endpoints:   []string{"127.0.0.1:" + os.Args[1]},
		DialTimeout: limit,
	}))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func same(found, wanted any) {
	if !reflect.DeepEqual(found, wanted) {
		panic(fmt.Sprintf("%v instead of %v", found, wanted))
	}
}

func refused(err error, why error) {
	if !errors.Is(err, why) {
		panic(fmt.Sprintf("%v instead of %v", err, why))
	}
}

func next[T any](from <-chan T) T {
	select {
	case one, ok := <-from:
		if !ok {
			panic("it has ended")
		}
		return one
	case <-time.After(limit):
		panic("nothing comes")
	}
}

func names(found *etcd.GetResponse) []string {
	all := []string{}
	for _, kv := range found.Kvs {
		all = append(all, string(kv.Key))
	}
	return all
}

// The next events: what happened, key, value, value before.
func events(watch etcd.WatchChan, count int) []string {
	all := []string{}
	for len(all) < count {
		response := next(watch)
		check(response.Err())
		for _, event := range response.Events {
			text := fmt.Sprintf("%s %s %s", event.Type, event.Kv.Key, event.Kv.Value)
			if event.PrevKv != nil {
				text += fmt.Sprintf(" after %s", event.PrevKv.Value)
			}
			all = append(all, text)
		}
	}
	return all
}

func keys(client *etcd.Client) {
	first := must(client.Put(ctx, "fruit/apple", "1")).Header.Revision
	same(string(must(client.Put(ctx, "fruit/apple", "2", etcd.WithPrevKV())).PrevKv.Value), "1")
	for _, key := range []string{"fruit/banana", "fruit/cherry", "fruiu"} {
		must(client.Put(ctx, key, "3"))
	}
	same(len(must(client.Get(ctx, "fruit/none")).Kvs), 0)
	apple := must(client.Get(ctx, "fruit/apple")).Kvs[0]
	same([]int64{apple.Version, apple.CreateRevision, apple.ModRevision}, []int64{2, first, first + 1})
	all := []string{"fruit/apple", "fruit/banana", "fruit/cherry"}
	same(names(must(client.Get(ctx, "fruit/", etcd.WithPrefix()))), all)
	down := must(client.Get(ctx, "fruit/", etcd.WithPrefix(), etcd.WithLimit(2),
		etcd.WithSort(etcd.SortByKey, etcd.SortDescend)))
	same(names(down), []string{all[2], all[1]})
	same([]any{down.Count, down.More}, []any{int64(3), true})
	same(names(must(client.Get(ctx, "fruit/cherry", etcd.WithFromKey(), etcd.WithKeysOnly()))),
		[]string{"fruit/cherry", "fruiu"})
	same(must(client.Get(ctx, "fruit/", etcd.WithPrefix(), etcd.WithCountOnly())).Count, int64(3))
	same(names(must(client.Get(ctx, "fruit/", etcd.WithPrefix(), etcd.WithMinModRev(first+2)))), all[1:])
	same(names(must(client.Get(ctx, "fruit", etcd.WithLastCreate()...))), []string{"fruit/cherry"})
	same(string(must(client.Get(ctx, "fruit/apple", etcd.WithRev(first))).Kvs[0].Value), "1")
	streamed := must(etcd.GetStreamToGetResponse(must(client.GetStream(ctx, "fruit/", etcd.WithPrefix()))))
	same(names(streamed), all)
	same(must(client.Delete(ctx, "fruit/cherry")).Deleted, int64(1))
	same(must(client.Delete(ctx, "fruit/cherry")).Deleted, int64(0))
	gone := must(client.Delete(ctx, "fruit/", etcd.WithPrefix(), etcd.WithPrevKV()))
	same(string(gone.PrevKvs[1].Value), "3")

	_, err := client.Put(ctx, "", "1")
	refused(err, rpctypes.ErrEmptyKey)
	_, err = client.Get(ctx, "fruit/apple", etcd.WithRev(1<<40))
	refused(err, rpctypes.ErrFutureRev)
	_, err = client.Put(ctx, "fruit/apple", "1", etcd.WithLease(77))
	refused(err, rpctypes.ErrLeaseNotFound)
	_, err = client.Put(ctx, "big", strings.Repeat("x", 1_600_000))
	refused(err, rpctypes.ErrRequestTooLarge)

	inside := namespace.NewKV(client.KV, "space/")
	must(inside.Put(ctx, "key", "1"))
	same(names(must(client.Get(ctx, "space/", etcd.WithPrefix()))), []string{"space/key"})
	same(names(must(inside.Get(ctx, "", etcd.WithPrefix()))), []string{"key"})
}

func transactions(client *etcd.Client) {
	for _, won := range []bool{true, false} {
		answer := must(client.Txn(ctx).
			If(etcd.Compare(etcd.Version("txn"), "=", 0), etcd.Compare(etcd.CreateRevision("txn"), "<", 1)).
			Then(etcd.OpPut("txn", "new"), etcd.OpGet("txn")).
			Else(etcd.OpTxn(nil, []etcd.Op{etcd.OpDelete("txn")}, nil)).
			Commit())
		same(answer.Succeeded, won)
		if won {
			same(string(answer.Responses[1].GetResponseRange().Kvs[0].Value), "new")
		} else {
			inner := answer.Responses[0].GetResponseTxn().Responses[0]
			same(inner.GetResponseDeleteRange().Deleted, int64(1))
		}
	}
	_, err := client.Txn(ctx).Then(etcd.OpPut("twice", "1"), etcd.OpPut("twice", "2")).Commit()
	refused(err, rpctypes.ErrDuplicateKey)
	many := make([]etcd.Op, 129)
	for i := range many {
		many[i] = etcd.OpGet(fmt.Sprint(i))
	}
	_, err = client.Txn(ctx).Then(many...).Commit()
	refused(err, rpctypes.ErrTooManyOps)

	// Two transfers at once: one of them is tried again.
	must(client.Put(ctx, "left", "10"))
	must(client.Put(ctx, "right", "0"))
	done := make(chan error)
	for range 2 {
		go func() {
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				var left, right int
				fmt.Sscan(stm.Get("left"), &left)
				fmt.Sscan(stm.Get("right"), &right)
				stm.Put("left", fmt.Sprint(left-1))
				stm.Put("right", fmt.Sprint(right+1))
				return nil
			})
			done <- err
		}()
	}
	check(next(done))
	check(next(done))
	same(string(must(client.Get(ctx, "left")).Kvs[0].Value), "8")
	same(string(must(client.Get(ctx, "right")).Kvs[0].Value), "2")
}

func leases(client *etcd.Client) {
	lease := must(client.Grant(ctx, 60))
	must(client.Put(ctx, "held", "1", etcd.WithLease(lease.ID)))
	left := must(client.TimeToLive(ctx, lease.ID, etcd.WithAttachedKeys()))
	same([]any{left.GrantedTTL, string(left.Keys[0])}, []any{int64(60), "held"})
	same(must(client.KeepAliveOnce(ctx, lease.ID)).TTL, int64(60))
	found := false
	for _, one := range must(client.Leases(ctx)).Leases {
		found = found || one.ID == lease.ID
	}
	same(found, true)
	must(client.Revoke(ctx, lease.ID))
	same(len(must(client.Get(ctx, "held")).Kvs), 0)
	_, err := client.Revoke(ctx, lease.ID)
	refused(err, rpctypes.ErrLeaseNotFound)
	_, err = client.KeepAliveOnce(ctx, lease.ID)
	refused(err, rpctypes.ErrLeaseNotFound)
	same(must(client.TimeToLive(ctx, lease.ID)).TTL, int64(-1))

	// A lease that is kept alive outlives its time; one that is not ends, and its keys with it.
	kept, short := must(client.Grant(ctx, 5)), must(client.Grant(ctx, 5))
	must(client.Put(ctx, "kept", "1", etcd.WithLease(kept.ID)))
	start := must(client.Put(ctx, "short", "1", etcd.WithLease(short.ID))).Header.Revision
	alive := must(client.KeepAlive(ctx, kept.ID))
	ended := client.Watch(ctx, "short", etcd.WithRev(start+1))
	same(next(alive).TTL, int64(5))
	same(events(ended, 1), []string{"DELETE short "})
	same(next(alive).TTL, int64(5))
	same(len(must(client.Get(ctx, "kept")).Kvs), 1)
	must(client.Revoke(ctx, kept.ID))
	for range alive {
	}
}

func watches(client *etcd.Client) {
	over, stop := context.WithCancel(ctx)
	start := must(client.Put(ctx, "watched/a", "1")).Header.Revision
	all := client.Watch(over, "watched/", etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithRev(start))
	puts := client.Watch(over, "watched/", etcd.WithPrefix(), etcd.WithFilterDelete(), etcd.WithRev(start))
	created := client.Watch(over, "elsewhere", etcd.WithCreatedNotify())
	same(next(created).Created, true)
	must(client.Put(ctx, "watched/a", "2"))
	must(client.Delete(ctx, "watched/a"))
	last := must(client.Put(ctx, "watched/b", "3")).Header.Revision
	same(events(all, 4), []string{
		"PUT watched/a 1", "PUT watched/a 2 after 1", "DELETE watched/a  after 2", "PUT watched/b 3",
	})
	same(events(puts, 3), []string{"PUT watched/a 1", "PUT watched/a 2", "PUT watched/b 3"})
	// Progress is told to every watch of the stream.
	check(client.RequestProgress(over))
	progress := next(created)
	same([]any{progress.IsProgressNotify(), progress.Header.Revision}, []any{true, last})
	stop()

	// What a mirror is told is what there is.
	must(client.Put(ctx, "mirrored/a", "1"))
	over, stop = context.WithCancel(ctx)
	defer stop()
	syncer := mirror.NewSyncer(client, "mirrored/", 0)
	base, failed := syncer.SyncBase(over)
	same(names(&etcd.GetResponse{Kvs: next(base).Kvs}), []string{"mirrored/a"})
	for range base {
	}
	for err := range failed {
		check(err)
	}
	updates := syncer.SyncUpdates(over)
	must(client.Put(ctx, "mirrored/b", "2"))
	same(events(updates, 1), []string{"PUT mirrored/b 2"})
}

// Answers of many megabytes, at once and in pieces.
func large(client *etcd.Client) {
	const count, size = 24, 500_000
	value := strings.Repeat("v", size)
	var start int64
	for i := range count {
		put := must(client.Put(ctx, fmt.Sprintf("large/%02d", i), value))
		if i == 0 {
			start = put.Header.Revision
		}
	}
	for range 4 {
		found := must(client.Get(ctx, "large/", etcd.WithPrefix()))
		same([]int{len(found.Kvs), len(found.Kvs[count-1].Value)}, []int{count, size})
	}
	streamed := must(etcd.GetStreamToGetResponse(must(client.GetStream(ctx, "large/", etcd.WithPrefix()))))
	same(len(streamed.Kvs), count)
	over, stop := context.WithCancel(ctx)
	defer stop()
	for _, options := range [][]etcd.OpOption{{}, {etcd.WithFragment()}} {
		options = append(options, etcd.WithPrefix(), etcd.WithRev(start))
		watch := client.Watch(over, "large/", options...)
		for told := 0; told < count; {
			response := next(watch)
			check(response.Err())
			for _, event := range response.Events {
				same([]any{string(event.Kv.Key), len(event.Kv.Value)}, []any{fmt.Sprintf("large/%02d", told), size})
				told++
			}
		}
	}
	same(must(client.Delete(ctx, "large/", etcd.WithPrefix())).Deleted, int64(count))
}

func locks(client *etcd.Client) {
	first := must(concurrency.NewSession(client, concurrency.WithTTL(30)))
	second := must(concurrency.NewSession(client, concurrency.WithTTL(30)))
	mine, theirs := concurrency.NewMutex(first, "lock"), concurrency.NewMutex(second, "lock")
	check(mine.Lock(ctx))
	refused(theirs.TryLock(ctx), concurrency.ErrLocked)
	owner := must(client.Txn(ctx).If(mine.IsOwner()).Then(etcd.OpPut("guarded", "1")).Commit())
	same(owner.Succeeded, true)
	got := make(chan error)
	go func() { got <- theirs.Lock(ctx) }()
	for must(client.Get(ctx, "lock/", etcd.WithPrefix(), etcd.WithCountOnly())).Count < 2 {
	}
	// The end of a session gives its locks away.
	check(first.Close())
	check(next(got))
	check(theirs.Unlock(ctx))
	check(second.Close())
}

func elections(client *etcd.Client) {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(30)))
	other := must(concurrency.NewSession(client, concurrency.WithTTL(30)))
	election, rival := concurrency.NewElection(session, "election"), concurrency.NewElection(other, "election")
	_, err := election.Leader(ctx)
	refused(err, concurrency.ErrElectionNoLeader)
	over, stop := context.WithCancel(ctx)
	defer stop()
	seen := election.Observe(over)
	check(election.Campaign(ctx, "one"))
	same(string(next(seen).Kvs[0].Value), "one")
	check(election.Proclaim(ctx, "one and a half"))
	same(string(next(seen).Kvs[0].Value), "one and a half")
	won := make(chan error)
	go func() { won <- rival.Campaign(ctx, "two") }()
	for must(client.Get(ctx, "election/", etcd.WithPrefix(), etcd.WithCountOnly())).Count < 2 {
	}
	check(election.Resign(ctx))
	check(next(won))
	same(string(next(seen).Kvs[0].Value), "two")
	same(string(must(rival.Leader(ctx)).Kvs[0].Value), "two")
	refused(election.Proclaim(ctx, "late"), concurrency.ErrElectionNotLeader)
	check(session.Close())
	check(other.Close())
}

func node(client *etcd.Client) {
	endpoint := client.Endpoints()[0]
	status := must(client.Status(ctx, endpoint))
	same([]any{status.Leader, status.StorageVersion, len(status.Errors), status.IsLearner},
		[]any{status.Header.MemberId, "3.7.0", 0, false})
	same([]any{status.Version, status.DbSizeQuota, status.DbSize > 0}, []any{"3.7.5", int64(2 << 30), true})
	members := must(client.MemberList(ctx)).Members
	same([]any{len(members), members[0].ID}, []any{1, status.Leader})
	same(len(must(client.AlarmList(ctx)).Alarms), 0)
	must(client.Defragment(ctx, endpoint))
	must(client.HashKV(ctx, endpoint, 0))
	same(must(client.AuthStatus(ctx)).Enabled, false)
	_, err := client.MoveLeader(ctx, 1)
	refused(err, rpctypes.ErrBadLeaderTransferee)
	snapshot := must(client.SnapshotWithVersion(ctx))
	same(snapshot.Version, "3.7.0")
	file := must(io.ReadAll(snapshot.Snapshot))
	// The file ends in its SHA-256.
	same([]any{len(file) % 512, bytes.Contains(file, []byte("storageVersion"))}, []any{32, true})
}

func compaction(client *etcd.Client) {
	start := must(client.Put(ctx, "old", "1")).Header.Revision
	must(client.Put(ctx, "old", "2"))
	last := must(client.Put(ctx, "old", "3")).Header.Revision
	must(client.Compact(ctx, last-1, etcd.WithCompactPhysical()))
	_, err := client.Get(ctx, "old", etcd.WithRev(start))
	refused(err, rpctypes.ErrCompacted)
	_, err = client.Compact(ctx, last-1)
	refused(err, rpctypes.ErrCompacted)
	_, err = client.Compact(ctx, last+100)
	refused(err, rpctypes.ErrFutureRev)
	same(string(must(client.Get(ctx, "old", etcd.WithRev(last-1))).Kvs[0].Value), "2")
	gone := next(client.Watch(ctx, "old", etcd.WithRev(start)))
	same([]any{gone.CompactRevision, gone.Canceled}, []any{last - 1, true})
	refused(gone.Err(), rpctypes.ErrCompacted)
}

// Over a restart of the server: watches go on where they were, leases are kept alive, locks are held.
func restart(client *etcd.Client) {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(60)))
	mutex := concurrency.NewMutex(session, "over/lock")
	check(mutex.Lock(ctx))
	lease := must(client.Grant(ctx, 60))
	alive := must(client.KeepAlive(ctx, lease.ID))
	next(alive)
	must(client.Put(ctx, "over/held", "1", etcd.WithLease(lease.ID)))
	watch := client.Watch(ctx, "over/key", etcd.WithPrevKV())
	must(client.Put(ctx, "over/key", "before"))
	same(events(watch, 1), []string{"PUT over/key before"})
	before := must(client.Get(ctx, "over/key")).Header

	fmt.Println("restart")
	must(bufio.NewReader(os.Stdin).ReadString('\n'))

	found := must(client.Get(ctx, "over/", etcd.WithPrefix()))
	same([]any{found.Header.ClusterId, found.Header.MemberId, found.Header.Revision},
		[]any{before.ClusterId, before.MemberId, before.Revision})
	same(len(found.Kvs), 3)
	must(client.Put(ctx, "over/key", "after"))
	same(events(watch, 1), []string{"PUT over/key after after before"})
	same(next(alive).TTL, int64(60))
	select {
	case <-session.Done():
		panic("the session has ended")
	default:
	}
	owner := must(client.Txn(ctx).If(mutex.IsOwner()).Then(etcd.OpDelete("over/held")).Commit())
	same(owner.Succeeded, true)
	check(session.Close())
}
