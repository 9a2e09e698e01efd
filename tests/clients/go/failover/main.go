// Writes, watches, locks and campaigns through all members with etcd's Go client, during faults.
// Run by tests/cases/cluster/go_client.rs with the endpoints and the names of the faults as
// arguments. It prints each name and waits for a line that confirms the fault. At the end it prints
// the errors that it received. Any violated guarantee panics.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/status"
)

const (
	writers = 4
	lockers = 2
	// One leads through the faults while the other waits.
	candidates = 2
	// What never comes ends the story.
	limit = 150 * time.Second
	// How long one request may take.
	patience = 10 * time.Second
	// Think time while nobody waits for puts, and the puts at full speed that a fault runs into.
	think = 50 * time.Millisecond
	runOn = 30
)

var (
	client *etcd.Client
	over   atomic.Bool

	mutex    sync.Mutex
	acked    = map[int64]string{}
	refusals = map[string]int{}
	// The number of acknowledged puts up to which nobody has think time.
	busyUntil atomic.Int64
)

func main() {
	client = must(etcd.New(etcd.Config{
		Endpoints:            strings.Split(os.Args[1], ","),
		DialTimeout:          patience,
		DialKeepAliveTime:    time.Second,
		DialKeepAliveTimeout: time.Second,
	}))
	var working sync.WaitGroup
	for writer := range writers {
		working.Go(func() { write(writer) })
	}
	var entered, unknown atomic.Int64
	for range lockers {
		working.Go(func() { lock(&entered, &unknown) })
	}
	var led atomic.Bool
	for range candidates {
		working.Go(func() { campaign(&led) })
	}
	seen := make(chan map[int64]string)
	last := make(chan int64, 1)
	go func() { seen <- watch(last) }()
	answers := bufio.NewReader(os.Stdin)
	for _, what := range os.Args[2:] {
		more(200)
		fmt.Println(what)
		must(answers.ReadString('\n'))
	}
	more(200)
	over.Store(true)
	working.Wait()

	newest := int64(0)
	for revision := range acked {
		newest = max(newest, revision)
	}
	last <- newest
	told := <-seen
	for revision, key := range acked {
		if told[revision] != key {
			panic(fmt.Sprintf("%s was put at %d, and the watch told of %q there", key, revision, told[revision]))
		}
	}
	// Nobody entered beside the owner: each has found what the one before left.
	count := int64(0)
	if found := must(get("count")); len(found.Kvs) > 0 {
		count = must(strconv.ParseInt(string(found.Kvs[0].Value), 10, 64))
	}
	if sure := entered.Load(); count < sure || count > sure+unknown.Load() || sure == 0 {
		panic(fmt.Sprintf("%d entered for sure, %d perhaps, and %d were counted", sure, unknown.Load(), count))
	}
	texts := []string{}
	for text := range refusals {
		texts = append(texts, text)
	}
	slices.Sort(texts)
	for _, text := range texts {
		fmt.Println("refused:", text)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// The number of acknowledged puts.
func length() int {
	mutex.Lock()
	defer mutex.Unlock()
	return len(acked)
}

// Leaves the CPU to other tests during elections and restarts.
func pace() {
	if int64(length()) >= busyUntil.Load() {
		time.Sleep(think)
	}
}

// Waits for so many more puts.
func more(count int) {
	goal, end := length()+count, time.Now().Add(limit)
	busyUntil.Store(int64(goal + runOn))
	for length() < goal {
		if time.Now().After(end) {
			panic(fmt.Sprintf("%d puts were never answered: %v", goal-length(), refusals))
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func refused(err error) {
	mutex.Lock()
	defer mutex.Unlock()
	// Behind the first words stand addresses and numbers.
	text := status.Convert(err).Message()
	if errors.Is(err, context.DeadlineExceeded) {
		text = context.DeadlineExceeded.Error()
	}
	text, _, _ = strings.Cut(text, " desc = ")
	for _, begin := range []string{"connection error", "error reading from server", "transport"} {
		if strings.HasPrefix(text, begin) {
			text = begin
		}
	}
	refusals[text]++
}

func get(key string) (*etcd.GetResponse, error) {
	ctx, stop := context.WithTimeout(context.Background(), patience)
	defer stop()
	return client.Get(ctx, key)
}

func write(writer int) {
	for number := 0; !over.Load(); number++ {
		pace()
		key := fmt.Sprintf("w/%d/%d", writer, number)
		ctx, stop := context.WithTimeout(context.Background(), patience)
		put, err := client.Put(ctx, key, "v")
		stop()
		if err != nil {
			refused(err)
			continue
		}
		mutex.Lock()
		if before, twice := acked[put.Header.Revision]; twice {
			panic(fmt.Sprintf("%s and %s were both put at %d", before, key, put.Header.Revision))
		}
		acked[put.Header.Revision] = key
		mutex.Unlock()
		// What was put is read by whoever asks later.
		if found, err := get(key); err != nil {
			refused(err)
		} else if len(found.Kvs) != 1 {
			panic(key + " is not there")
		}
	}
}

// The keys by revision, up to the last one once that is known.
func watch(last <-chan int64) map[int64]string {
	told, newest, goal := map[int64]string{}, int64(0), int64(-1)
	for {
		ctx, stop := context.WithCancel(etcd.WithRequireLeader(context.Background()))
		events := client.Watch(ctx, "w/", etcd.WithPrefix(), etcd.WithRev(newest+1))
		for open := true; open; {
			if goal >= 0 && newest >= goal {
				stop()
				return told
			}
			select {
			case goal = <-last:
			case response, more := <-events:
				// It ends where there is no leader, and is made anew from where it was.
				open = more && response.Err() == nil
				for _, event := range response.Events {
					if event.Kv.ModRevision <= newest {
						panic(fmt.Sprintf("%d came after %d", event.Kv.ModRevision, newest))
					}
					newest = event.Kv.ModRevision
					told[newest] = string(event.Kv.Key)
				}
			case <-time.After(limit):
				panic(fmt.Sprintf("the watch stands still at %d", newest))
			}
		}
		stop()
	}
}

// Counts on under a lock, as long as it is held.
func lock(entered, unknown *atomic.Int64) {
	for !over.Load() {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(5))
		if err != nil {
			refused(err)
			continue
		}
		for !over.Load() && enter(session, entered, unknown) {
			pace()
		}
		session.Close()
	}
}

func enter(session *concurrency.Session, entered, unknown *atomic.Int64) bool {
	ctx, stop := context.WithTimeout(context.Background(), patience)
	defer stop()
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		refused(err)
		return false
	}
	found, err := get("count")
	if err != nil {
		refused(err)
		return false
	}
	count := 0
	if len(found.Kvs) > 0 {
		count = must(strconv.Atoi(string(found.Kvs[0].Value)))
	}
	put := etcd.OpPut("count", strconv.Itoa(count+1))
	done, err := client.Txn(ctx).If(mutex.IsOwner()).Then(put).Commit()
	if err != nil {
		unknown.Add(1)
		refused(err)
		return false
	}
	if !done.Succeeded {
		return false
	}
	entered.Add(1)
	return mutex.Unlock(ctx) == nil
}

// Campaigns, and stays leader until its session is lost or the faults are over.
func campaign(led *atomic.Bool) {
	for !over.Load() || !led.Load() {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(5))
		if err != nil {
			refused(err)
			continue
		}
		election := concurrency.NewElection(session, "election")
		ctx, stop := context.WithTimeout(context.Background(), patience)
		err = election.Campaign(ctx, "v")
		stop()
		if err != nil {
			refused(err)
		}
		for err == nil && lead(election, led) && !over.Load() {
			// Keeps the load low.
			time.Sleep(50 * time.Millisecond)
		}
		session.Close()
	}
}

// Writes under the fencing revision and checks that there is no other leader, earlier or later.
// Returns false once the leadership is known to be lost.
func lead(election *concurrency.Election, led *atomic.Bool) bool {
	ctx, stop := context.WithTimeout(context.Background(), patience)
	defer stop()
	own := election.Rev()
	fence := etcd.Compare(etcd.CreateRevision(election.Key()), "=", own)
	done, err := client.Txn(ctx).If(fence).Then(
		etcd.OpGet("election/", etcd.WithFirstCreate()...),
		etcd.OpPut("leader", strconv.FormatInt(own, 10), etcd.WithPrevKV()),
	).Commit()
	if err != nil {
		refused(err)
		return true
	}
	if !done.Succeeded {
		return false
	}
	if first := done.Responses[0].GetResponseRange().Kvs[0].CreateRevision; first != own {
		panic(fmt.Sprintf("the candidate of revision %d leads beside that of %d", own, first))
	}
	before := done.Responses[1].GetResponsePut().PrevKv
	if before != nil && must(strconv.ParseInt(string(before.Value), 10, 64)) > own {
		panic(fmt.Sprintf("the leader of revision %d wrote after that of %s", own, before.Value))
	}
	led.Store(true)
	return true
}
