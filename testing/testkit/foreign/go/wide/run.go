package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// run is one row on one program: a member, a client, and all that the row has started.
type run struct {
	ctx      context.Context
	programs string
	// input is the standard input of the tools.
	input []byte
	dir   string
	meter meter
	// flags start the member.
	flags  []string
	member *exec.Cmd
	// config connects to the member, or to the proxy of the row.
	config  clientv3.Config
	client  *clientv3.Client
	mutex   sync.Mutex
	cleanUp []func()
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		panic(err)
	}
}

func equal[T comparable](got, wanted T) {
	if got != wanted {
		panic(fmt.Sprintf("got %.200v, wanted %.200v", any(got), any(wanted)))
	}
}

// each calls f with 0 to count-1, on this many goroutines. It repeats the first panic.
func each(count, goroutines int, f func(n int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	failures := make(chan any, goroutines)
	for range goroutines {
		group.Go(func() {
			defer func() {
				if failure := recover(); failure != nil {
					failures <- failure
				}
			}()
			for n := int(next.Add(1)) - 1; n < count && len(failures) == 0; n = int(next.Add(1)) - 1 {
				f(n)
			}
		})
	}
	group.Wait()
	if len(failures) > 0 {
		panic(<-failures)
	}
}

const prefix = "/registry/pods/"

// key returns distinct keys, in another order than they sort.
func key(n int) string {
	return fmt.Sprintf("%s%08x", prefix, uint32(n)*2654435761)
}

var noise = sync.OnceValue(func() string {
	bytes := make([]byte, 2<<20)
	must(rand.NewChaCha8([32]byte{}).Read(bytes))
	return string(bytes)
})

// value returns random bytes, which are the same for the same arguments.
func value(n, size int) string {
	return noise()[n*7919%(1<<20):][:size]
}

func freeAddress() string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	return listener.Addr().String()
}

func (r *run) atEnd(f func()) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.cleanUp = append(r.cleanUp, f)
}

func (r *run) close() {
	for _, f := range slices.Backward(r.cleanUp) {
		f()
	}
}

// open starts the member.
func (r *run) open(flags []string) {
	r.dir = must(os.MkdirTemp("", "wide-"))
	r.atEnd(func() { succeed(os.RemoveAll(r.dir)) })
	writeTokenKeys(r.dir)
	address, peers := freeAddress(), "http://"+freeAddress()
	r.config = clientv3.Config{Endpoints: []string{address}, DialTimeout: 30 * time.Second}
	r.flags = append([]string{
		"--data-dir=data", "--quota-backend-bytes=8589934592",
		"--listen-client-urls=http://" + address, "--advertise-client-urls=http://" + address,
		"--listen-peer-urls=" + peers, "--initial-advertise-peer-urls=" + peers, "--initial-cluster=default=" + peers,
	}, flags...)
	r.member = r.serve(address, r.flags...)
}

// serve starts etcd with these arguments, and makes it the server of the row.
func (r *run) serve(address string, arguments ...string) *exec.Cmd {
	server := r.command("etcd", arguments)
	succeed(r.meter.start(server))
	r.atEnd(func() {
		// The row may have stopped it already.
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	for {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			succeed(connection.Close())
			break
		}
		succeed(r.ctx.Err())
		time.Sleep(sampleInterval)
	}
	r.config.Endpoints = []string{address}
	r.client = r.connect()
	must(r.client.Get(r.ctx, "ready"))
	return server
}

// command prepares a program. A name with the prefix "ferrite-" is Ferrite's tool for a command that etcd's lacks.
func (r *run) command(program string, arguments []string) *exec.Cmd {
	path := filepath.Join(r.programs, program)
	if name, isOwn := strings.CutPrefix(program, "ferrite-"); isOwn {
		path = filepath.Join(*ferrite, name)
	}
	command := exec.CommandContext(r.ctx, must(filepath.Abs(path)), arguments...)
	// The caller's variables would be settings.
	command.Dir, command.Env = r.dir, []string{"HOME=" + r.dir}
	return command
}

// tool runs etcdctl or etcdutl, and returns its output.
func (r *run) tool(line string) []byte {
	words := strings.Fields(line)
	if strings.HasSuffix(words[0], "etcdctl") {
		words = append(words, "--endpoints="+r.endpoint(), "--command-timeout=1m")
	}
	command := r.command(words[0], words[1:])
	var output, complaints bytes.Buffer
	command.Stdin, command.Stdout, command.Stderr = bytes.NewReader(r.input), &output, &complaints
	succeed(r.meter.start(command))
	if err := r.meter.wait(command); err != nil {
		panic(fmt.Sprintf("%s: %v: %s", line, err, &complaints))
	}
	return output.Bytes()
}

func (r *run) endpoint() string {
	return r.config.Endpoints[0]
}

// connect returns a client with its own connection.
func (r *run) connect() *clientv3.Client {
	client := must(clientv3.New(r.config))
	r.atEnd(func() { _ = client.Close() })
	return client
}

// fill puts keys with values of one size, in transactions.
func (r *run) fill(keys, size int, options ...clientv3.OpOption) {
	batch := max(1, min(100, 1_000_000/size))
	each((keys+batch-1)/batch, 4, func(n int) {
		var puts []clientv3.Op
		for at := n * batch; at < min(keys, (n+1)*batch); at++ {
			puts = append(puts, clientv3.OpPut(key(at), value(at, size), options...))
		}
		must(r.client.Txn(r.ctx).Then(puts...).Commit())
	})
}

// filled returns a preparation that puts keys.
func filled(keys, size int) func(*run) {
	return func(r *run) { r.fill(keys, size) }
}

// count returns the number of keys with the prefix.
func (r *run) count() int {
	return int(must(r.client.Get(r.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
}
