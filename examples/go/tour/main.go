// Tour uses keys, a transaction, a lease and a lock. docs/start/applications.md explains each step.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	endpoints := cmp.Or(os.Getenv("ETCDCTL_ENDPOINTS"), "127.0.0.1:2379")
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(endpoints, ","),
		DialTimeout: 5 * time.Second,
	})
	if err != nil {
		return err
	}
	defer client.Close()
	// Without a deadline, a call waits for as long as no member can be reached.
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	// Every run begins without the keys of the last one.
	if _, err := client.Delete(ctx, "tour/", clientv3.WithPrefix()); err != nil {
		return err
	}
	steps := []func(context.Context, *clientv3.Client) error{putAndGet, list, count, register, lock}
	for _, step := range steps {
		if err := step(ctx, client); err != nil {
			return err
		}
	}
	return nil
}

func putAndGet(ctx context.Context, client *clientv3.Client) error {
	if _, err := client.Put(ctx, "tour/config/colour", "red"); err != nil {
		return err
	}
	got, err := client.Get(ctx, "tour/config/colour")
	if err != nil {
		return err
	}
	for _, kv := range got.Kvs { // empty if the key does not exist
		fmt.Printf("get: %s\n", kv.Value)
	}
	return nil
}

func list(ctx context.Context, client *clientv3.Client) error {
	if _, err := client.Put(ctx, "tour/config/size", "large"); err != nil {
		return err
	}
	got, err := client.Get(ctx, "tour/config/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	for _, kv := range got.Kvs {
		fmt.Printf("prefix: %s = %s\n", kv.Key, kv.Value)
	}
	return nil
}

// count lets ten goroutines raise one counter at once.
func count(ctx context.Context, client *clientv3.Client) error {
	results := make(chan error, 10)
	for range cap(results) {
		go func() { results <- increment(ctx, client, "tour/counter") }()
	}
	for range cap(results) {
		if err := <-results; err != nil {
			return err
		}
	}
	got, err := client.Get(ctx, "tour/counter")
	if err != nil {
		return err
	}
	for _, kv := range got.Kvs {
		fmt.Printf("counter: %s\n", kv.Value)
	}
	return nil
}

func increment(ctx context.Context, client *clientv3.Client, key string) error {
	for {
		got, err := client.Get(ctx, key)
		if err != nil {
			return err
		}
		number, revision := 0, int64(0) // a missing key has revision 0
		for _, kv := range got.Kvs {
			revision = kv.ModRevision
			if number, err = strconv.Atoi(string(kv.Value)); err != nil {
				return err
			}
		}
		result, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(clientv3.OpPut(key, strconv.Itoa(number+1))).
			Commit()
		if err != nil || result.Succeeded {
			return err
		}
	}
}

// register keeps a key for as long as this program renews its lease.
func register(ctx context.Context, client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10), concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	// The session renews its lease in the background, and closes session.Done() when the lease is lost.
	_, err = client.Put(ctx, "tour/workers/a", "10.0.0.7:8080", clientv3.WithLease(session.Lease()))
	if err != nil {
		return err
	}
	if err := printWorkers(ctx, client); err != nil {
		return err
	}
	if err := session.Close(); err != nil {
		return err
	}
	return printWorkers(ctx, client)
}

func printWorkers(ctx context.Context, client *clientv3.Client) error {
	got, err := client.Get(ctx, "tour/workers/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil {
		fmt.Printf("workers: %d\n", got.Count)
	}
	return err
}

// lock writes under a lock, loses the lock, and tries to write again.
func lock(ctx context.Context, client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10), concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, "tour/lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	// Compares the create revision of the lock's key with the one that it had when it was written.
	isHolder := mutex.IsOwner()
	write := func() error {
		result, err := client.Txn(ctx).If(isHolder).Then(clientv3.OpPut("tour/account", "100")).Commit()
		if err == nil {
			fmt.Printf("written: %t\n", result.Succeeded)
		}
		return err
	}
	if err := write(); err != nil {
		return err
	}
	// The end of the lease would delete the key too.
	if err := mutex.Unlock(ctx); err != nil {
		return err
	}
	return write()
}
