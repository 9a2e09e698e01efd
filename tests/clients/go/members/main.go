// Grows a cluster from one member to two and back with etcd's Go client, and prints a transcript
// without ids and addresses. Run by tests/cases/cluster/go_client.rs with the name, client URL and
// peer URL of each member as arguments. It prints "start" when the second member is to be started,
// and waits for a line that confirms it. Any unexpected answer panics.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// How long one step may be retried.
	limit = 180 * time.Second
	// How long one request may take.
	patience = 20 * time.Second
	// An id that no member has.
	nobody = 7
)

// A member, and a client that talks only to it.
type member struct {
	*etcd.Client
	name, clientURL, peerURL string
	id                       uint64
}

// One attempt at a request.
type call func(context.Context) error

var (
	first, second member
	// What the transcript shows for each name and URL.
	placeholders = map[string]string{}
	errNotYet    = errors.New("the expected state was not reached")
)

func main() {
	first, second = describe("first", os.Args[1:4]), describe("second", os.Args[4:7])
	first.Client = connect(first.clientURL)
	list(first)
	addLearner()
	fmt.Println("start")
	_, err := bufio.NewReader(os.Stdin).ReadString('\n')
	check(err)
	second.Client = connect(second.clientURL)
	promoteLearner()
	updateURLs()
	moveLeader(first, second)
	compareHashes()
	moveLeader(second, first)
	removeSecond()
}

func addLearner() {
	check(retry(put(first)))
	refused("add a URL in use", add(first.peerURL), rpctypes.ErrPeerURLExist)
	change("add a learner", add(second.peerURL), rpctypes.ErrPeerURLExist)
	list(first)
	refused("add another learner", add(byName(second.peerURL)), rpctypes.ErrTooManyLearners)
	refused("promote too early", promote(second.id), rpctypes.ErrMemberLearnerNotReady)
	refused("promote nobody", promote(nobody), rpctypes.ErrMemberNotFound)
}

func promoteLearner() {
	list(first)
	syncEndpoints()
	refused("hand over to a learner", handOver(first, second), rpctypes.ErrBadLeaderTransferee)
	change("promote", promote(second.id), rpctypes.ErrMemberNotLearner,
		rpctypes.ErrMemberLearnerNotReady)
	// The second member learns of its promotion later than the first.
	check(retry(put(second), rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner)))
	list(second)
	refused("promote again", promote(second.id), rpctypes.ErrMemberNotLearner)
	syncEndpoints()
}

func updateURLs() {
	refused("update to a URL in use", update(second.id, first.peerURL), rpctypes.ErrPeerURLExist)
	refused("update nobody", update(nobody, second.peerURL), rpctypes.ErrMemberNotFound)
	check(retry(update(second.id, second.peerURL, byName(second.peerURL))))
	list(second)
}

// An election may come between any two requests, so the steps are repeated together.
func moveLeader(from, to member) {
	check(retry(func(ctx context.Context) error {
		err := handOver(from, to)(ctx)
		if errors.Is(err, rpctypes.ErrNotLeader) {
			return errors.Join(errNotYet, handOver(to, from)(ctx))
		} else if err != nil {
			return err
		}
		if told, err := to.Status(ctx, to.clientURL); err != nil || told.Leader != to.id {
			return errors.Join(errNotYet, err)
		}
		if err := handOver(from, to)(ctx); !errors.Is(err, rpctypes.ErrNotLeader) {
			return errors.Join(errNotYet, err)
		}
		return nil
	}, errNotYet))
	fmt.Println("the leader is", shown(to.name))
}

// The hash itself is not printed: a put that is retried may be applied twice.
func compareHashes() {
	// Both members have taken a put by now.
	const revision = 3
	hashes := map[uint32]bool{}
	for _, it := range []member{first, second} {
		check(retry(func(ctx context.Context) error {
			told, err := first.HashKV(ctx, it.clientURL, revision)
			if err == nil {
				hashes[told.Hash] = true
				fmt.Println("hash at", told.HashRevision, "compacted at", told.CompactRevision)
			}
			return err
		}, rpctypes.ErrFutureRev))
	}
	if len(hashes) != 1 {
		panic(fmt.Sprint("the members differ: ", hashes))
	}
	refused("hash a future revision", func(ctx context.Context) error {
		return failure(first.HashKV(ctx, second.clientURL, 1<<40))
	}, rpctypes.ErrFutureRev)
}

func removeSecond() {
	change("remove", remove(second.id), rpctypes.ErrMemberNotFound)
	list(first)
	syncEndpoints()
	refused("remove again", remove(second.id), rpctypes.ErrMemberNotFound)
	refused("remove the last member", remove(first.id), rpctypes.ErrMemberNotEnoughStarted)
	check(retry(put(first)))
}

// Prints both kinds of member list and notes the ids. The linearizable one comes first, so the
// serializable one cannot be stale.
func list(at member) {
	for _, kind := range []string{"linearizable", "serializable"} {
		var options []etcd.OpOption
		if kind == "serializable" {
			options = append(options, etcd.WithSerializable())
		}
		var told *etcd.MemberListResponse
		check(retry(func(ctx context.Context) (err error) {
			told, err = at.MemberList(ctx, options...)
			return err
		}))
		var rows []string
		for _, it := range told.Members {
			noteID(it)
			rows = append(rows, fmt.Sprintf("(%s, %s, %s, learner %t)",
				shown(it.Name), shown(it.PeerURLs...), shown(it.ClientURLs...), it.IsLearner))
		}
		slices.Sort(rows)
		fmt.Println(kind, "list at", shown(at.name), rows)
	}
}

func noteID(listed *pb.Member) {
	for _, it := range []*member{&first, &second} {
		if slices.Contains(listed.PeerURLs, it.peerURL) {
			it.id = listed.ID
		}
	}
}

// Prints the endpoints that a new client discovers through the first member.
func syncEndpoints() {
	client := connect(first.clientURL)
	defer client.Close()
	check(retry(client.Sync))
	fmt.Println("endpoints:", shown(client.Endpoints()...))
}

func put(at member) call {
	return func(ctx context.Context) error { return failure(at.Put(ctx, "k", "v")) }
}

func add(urls ...string) call {
	return func(ctx context.Context) error { return failure(first.MemberAddAsLearner(ctx, urls)) }
}

func promote(id uint64) call {
	return func(ctx context.Context) error { return failure(first.MemberPromote(ctx, id)) }
}

func update(id uint64, urls ...string) call {
	return func(ctx context.Context) error { return failure(second.MemberUpdate(ctx, id, urls)) }
}

func remove(id uint64) call {
	return func(ctx context.Context) error { return failure(first.MemberRemove(ctx, id)) }
}

func handOver(from, to member) call {
	return func(ctx context.Context) error { return failure(from.MoveLeader(ctx, to.id)) }
}

// Makes a membership change. An attempt that timed out may have taken effect, and the next one is
// then refused with `repeated`.
func change(what string, request call, repeated error, awaited ...error) {
	attempts := 0
	err := retry(func(ctx context.Context) error {
		attempts++
		return request(ctx)
	}, awaited...)
	if attempts == 1 || !errors.Is(err, repeated) {
		check(err)
	}
	fmt.Printf("%s: done\n", what)
}

// Checks that the client returns the typed error that applications compare with.
func refused(what string, request call, expected error) {
	err := retry(request)
	if !errors.Is(err, expected) {
		panic(fmt.Sprintf("%s: expected %q, got %T %v", what, expected, err, err))
	}
	fmt.Printf("%s: %v\n", what, err)
}

// Repeats a request while it fails with a transient error or with one of `awaited`.
func retry(request call, awaited ...error) error {
	for begun := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		err := request(ctx)
		cancel()
		isAwaited := slices.ContainsFunc(awaited, func(it error) bool { return errors.Is(err, it) })
		if err == nil || !(isAwaited || isTransient(err)) || time.Since(begun) > limit {
			return err
		}
	}
}

func isTransient(err error) bool {
	code := status.Code(err)
	if typed, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = typed.Code()
	}
	// etcd gives some transient errors no code.
	texts := []string{"timed out", "deadline exceeded", "proposal dropped", "request cancelled"}
	says := func(text string) bool { return strings.Contains(err.Error(), text) }
	return code == codes.Unavailable || code == codes.DeadlineExceeded ||
		slices.ContainsFunc(texts, says)
}

func describe(role string, args []string) member {
	it := member{name: args[0], clientURL: args[1], peerURL: args[2]}
	placeholders[it.name] = role
	placeholders[it.clientURL] = role + "-client"
	placeholders[it.peerURL] = role + "-peer"
	placeholders[byName(it.peerURL)] = role + "-peer-by-name"
	return it
}

// Replaces names and URLs with their placeholders and sorts them.
func shown(values ...string) string {
	values = slices.Clone(values)
	for at, value := range values {
		if placeholder, ok := placeholders[value]; ok {
			values[at] = placeholder
		}
	}
	slices.Sort(values)
	return strings.Join(values, " ")
}

// Another URL for the same port.
func byName(url string) string {
	return strings.Replace(url, "127.0.0.1", "localhost", 1)
}

func connect(url string) *etcd.Client {
	client, err := etcd.New(etcd.Config{Endpoints: []string{url}})
	check(err)
	return client
}

func failure[T any](_ T, err error) error {
	return err
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
