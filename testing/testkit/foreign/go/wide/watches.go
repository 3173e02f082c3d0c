package main

import (
	clientv3 "go.etcd.io/etcd/client/v3"
)

// receive takes exactly this many events from a watcher.
func receive(watcher clientv3.WatchChan, events int) {
	for events > 0 {
		response, open := <-watcher
		succeed(response.Err())
		equal(open, true)
		events -= len(response.Events)
	}
	equal(events, 0)
}

// liveEvents opens watchers of the prefix on some connections, and overwrites ten keys.
func liveEvents(connections, watchersEach, events, size int, options ...clientv3.OpOption) func(*run) {
	return func(r *run) {
		var watchers []clientv3.WatchChan
		for range connections {
			client := r.connect()
			for range watchersEach {
				watcher := client.Watch(r.ctx, prefix, append(options, clientv3.WithPrefix(), clientv3.WithCreatedNotify())...)
				equal((<-watcher).Created, true)
				watchers = append(watchers, watcher)
			}
		}
		each(len(watchers)+1, len(watchers)+1, func(n int) {
			if n < len(watchers) {
				receive(watchers[n], events)
				return
			}
			each(events, 4, func(n int) { must(r.client.Put(r.ctx, key(n%10), value(n, size))) })
		})
	}
}

// resumed lets each client watch one key from the first revision on.
func resumed(r *run) {
	each(500, 500, func(n int) { receive(r.connect().Watch(r.ctx, key(n), clientv3.WithRev(1)), 1) })
}

func replayed(clients, events int) func(*run) {
	return func(r *run) {
		each(clients, clients, func(int) {
			receive(r.connect().Watch(r.ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(1)), events)
		})
	}
}

func watchRows() []row {
	return []row{
		{name: "watch, 1 watcher", work: liveEvents(1, 1, 5_000, 200)},
		{name: "watch, 200 watchers on 1 connection", work: liveEvents(1, 200, 500, 200)},
		{name: "watch, 300 connections", work: liveEvents(300, 1, 200, 200)},
		{name: "watch, 20 kB with previous values, 10 connections", work: liveEvents(10, 1, 1_000, 20_000, clientv3.WithPrevKV())},
		{name: "watch, 500 clients resume 1 key among 50,000", prepare: filled(50_000, 200), work: resumed},
		{name: "watch, 1 client replays 50,000 events", prepare: filled(50_000, 200), work: replayed(1, 50_000)},
		{name: "watch, 50 clients replay 10,000 events", prepare: filled(10_000, 200), work: replayed(50, 10_000)},
	}
}
