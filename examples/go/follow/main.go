// Follow keeps a copy of the keys below tour/config/, and prints it after each change. See docs/start/applications.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const prefix = "tour/config/"

func main() {
	endpoints := cmp.Or(os.Getenv("ETCDCTL_ENDPOINTS"), "127.0.0.1:2379")
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoints, ",")})
	if err != nil {
		log.Fatal(err)
	}
	for {
		log.Printf("reading all keys again: %v", follow(client))
		time.Sleep(time.Second)
	}
}

// follow reads the keys and applies their changes, until the history that it needs is compacted or a read fails.
func follow(client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	got, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	cancel()
	if err != nil {
		return err
	}
	keys := map[string]string{}
	for _, kv := range got.Kvs {
		keys[string(kv.Key)] = string(kv.Value)
	}
	show("read", keys)
	next := got.Header.Revision + 1
	for {
		// A member that is cut off from the leader ends this watch, instead of staying silent.
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
			if response.CompactRevision != 0 {
				cancel()
				return response.Err()
			}
			for _, event := range response.Events {
				if event.Type == clientv3.EventTypeDelete {
					delete(keys, string(event.Kv.Key))
				} else {
					keys[string(event.Kv.Key)] = string(event.Kv.Value)
				}
				next = event.Kv.ModRevision + 1
				show("changed", keys)
			}
		}
		cancel()
		time.Sleep(time.Second)
	}
}

func show(reason string, keys map[string]string) {
	var line strings.Builder
	line.WriteString(reason + ":")
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		fmt.Fprintf(&line, " %s=%s", strings.TrimPrefix(key, prefix), keys[key])
	}
	fmt.Println(line.String())
}
