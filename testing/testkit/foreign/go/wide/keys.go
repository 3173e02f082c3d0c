package main

import (
	clientv3 "go.etcd.io/etcd/client/v3"
)

func puts(count, size, clients int) func(*run) {
	return func(r *run) {
		each(count, clients, func(n int) { must(r.client.Put(r.ctx, key(n), value(n, size))) })
		equal(r.count(), count)
	}
}

func gets(count, keys, size, clients int, options ...clientv3.OpOption) func(*run) {
	return func(r *run) {
		each(count, clients, func(n int) {
			found := must(r.client.Get(r.ctx, key(n%keys), options...))
			equal(string(found.Kvs[0].Value), value(n%keys, size))
		})
	}
}

func lists(count, pairs int, options ...clientv3.OpOption) func(*run) {
	return func(r *run) {
		for range count {
			found := must(r.client.Get(r.ctx, prefix, append(options, clientv3.WithPrefix())...))
			equal(len(found.Kvs), pairs)
		}
	}
}

func listsInPages(r *run) {
	for range 3 {
		from, pairs, revision := prefix, 0, int64(0)
		for more := true; more; {
			page := must(r.client.Get(r.ctx, from, clientv3.WithFromKey(), clientv3.WithLimit(500), clientv3.WithRev(revision)))
			from, more = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", page.More
			pairs, revision = pairs+len(page.Kvs), page.Header.Revision
		}
		equal(pairs, 50_000)
	}
}

func comparedPuts(r *run) {
	each(10_000, 32, func(n int) {
		unchanged := clientv3.Compare(clientv3.Version(key(n)), "=", 1)
		txn := r.client.Txn(r.ctx).If(unchanged).Then(clientv3.OpPut(key(n), value(n, 2_000))).Else(clientv3.OpGet(key(n)))
		equal(must(txn.Commit()).Succeeded, true)
	})
}

func deletion(keys int64, options ...clientv3.OpOption) func(*run) {
	return func(r *run) {
		equal(must(r.client.Delete(r.ctx, prefix, append(options, clientv3.WithPrefix())...)).Deleted, keys)
	}
}

func keyRows() []row {
	many := filled(50_000, 200)
	byValue := clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)
	newestFirst := clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend)
	return []row{
		{name: "put, 100 B, 1 client", work: puts(2_000, 100, 1)},
		{name: "put, 100 B, 64 clients", work: puts(20_000, 100, 64)},
		{name: "put, 20 kB, 16 clients", work: puts(5_000, 20_000, 16)},
		{name: "put, 1 MB, 4 clients", work: puts(150, 1_000_000, 4)},
		{name: "get, 200 B, 1 client", prepare: many, work: gets(5_000, 50_000, 200, 1)},
		{name: "get, 200 B, 64 clients", prepare: many, work: gets(30_000, 50_000, 200, 64)},
		{name: "get, serializable", prepare: many, work: gets(30_000, 50_000, 200, 64, clientv3.WithSerializable())},
		{name: "get, 1 MB", prepare: filled(50, 1_000_000), work: gets(500, 50, 1_000_000, 4)},
		{name: "list, 100 keys", prepare: filled(100, 200), work: lists(3_000, 100)},
		{name: "list, 50,000 keys", prepare: many, work: lists(10, 50_000)},
		{name: "list, 300,000 values of 500 B", prepare: filled(300_000, 500), work: lists(2, 300_000)},
		{name: "list, 10,000 values of 10 kB", prepare: filled(10_000, 10_000), work: lists(5, 10_000)},
		{name: "list, in pages of 500", prepare: many, work: listsInPages},
		{name: "list, only keys", prepare: many, work: lists(20, 50_000, clientv3.WithKeysOnly())},
		{name: "list, only the count", prepare: many, work: lists(200, 0, clientv3.WithCountOnly())},
		{name: "list, sorted by value", prepare: many, work: lists(5, 50_000, byValue)},
		{name: "list, the 10 newest keys", prepare: many, work: lists(10, 10, newestFirst, clientv3.WithLimit(10))},
		{name: "list, filtered by revision", prepare: many, work: lists(10, 100, clientv3.WithMaxModRev(2))},
		{name: "transaction, compare and put 2 kB", prepare: filled(10_000, 2_000), work: comparedPuts},
		{name: "transaction, 100 puts", work: func(r *run) { r.fill(100_000, 200); equal(r.count(), 100_000) }},
		{name: "deletion, single keys", prepare: many, work: func(r *run) {
			each(15_000, 32, func(n int) { equal(must(r.client.Delete(r.ctx, key(n))).Deleted, 1) })
		}},
		{name: "deletion, 200,000 keys at once", prepare: filled(200_000, 100), work: deletion(200_000)},
		{name: "deletion, 50,000 keys with their values", prepare: many, work: deletion(50_000, clientv3.WithPrevKV())},
	}
}
