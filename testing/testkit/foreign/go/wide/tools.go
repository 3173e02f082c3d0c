package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	databaseKeys = 100_000
	valueBytes   = 1_000
)

// prints runs a command several times. Its output must have a text this often.
func prints(times int, line, text string, occurrences int) func(*run) {
	return func(r *run) {
		for range times {
			equal(bytes.Count(r.tool(line), []byte(text)), occurrences)
		}
	}
}

func database(r *run) {
	r.fill(databaseKeys, valueBytes)
}

func overwritten(r *run) {
	database(r)
	database(r)
}

func compact(r *run) {
	revision := must(r.client.Get(r.ctx, key(0))).Header.Revision
	must(r.client.Compact(r.ctx, revision, clientv3.WithCompactPhysical()))
	equal((<-r.client.Watch(r.ctx, key(0), clientv3.WithRev(1))).CompactRevision, revision)
}

// saved leaves a snapshot in `saved.db`, and stops the member.
func saved(r *run) {
	database(r)
	r.tool("etcdctl snapshot save saved.db")
	succeed(r.client.Close())
	succeed(r.member.Process.Signal(syscall.SIGTERM))
	// A member ends by the signal.
	_ = r.meter.wait(r.member)
}

// exported makes an export the input of the tools. Its values are text.
func exported(r *run) {
	r.input = []byte("etcdctl export 1\n")
	for n := range databaseKeys {
		r.input = fmt.Appendf(r.input, "key %s\n| %x\n", key(n), value(n, valueBytes/2))
	}
	r.input = append(r.input, "end\n"...)
}

// backedUp fills the database while a continuous backup saves its changes.
func backedUp(r *run) {
	backup := r.command("ferrite-etcdutl", []string{"backup", "run", "saved", "--every=1s", "--endpoints=" + r.endpoint()})
	succeed(r.meter.start(backup))
	// await returns when the backup has the last write.
	await := func(name string) {
		must(r.client.Put(r.ctx, name, "saved"))
		for ; r.ctx.Err() == nil; time.Sleep(settle) {
			// The command fails until the backup has its first snapshot.
			if found, _ := r.command("ferrite-etcdutl", []string{"backup", "get", "saved", name}).Output(); len(found) > 0 {
				return
			}
		}
	}
	await("before")
	database(r)
	await("after")
	succeed(backup.Process.Signal(syscall.SIGTERM))
	succeed(r.meter.wait(backup))
}

// savedHistory reads the history from the backup. etcd has no such backup, so there the member is asked.
func savedHistory(r *run) {
	line := "ferrite-etcdctl history --prefix "
	if r.programs == *ferrite {
		line = "ferrite-etcdutl backup history saved --prefix "
	}
	prints(1, line+prefix, prefix, databaseKeys)(r)
}

func toolRows() []row {
	return []row{
		{name: "compaction of 100,000 versions", prepare: overwritten, work: compact},
		{name: "defragmentation, 100 MB", prepare: func(r *run) { overwritten(r); compact(r) }, work: func(r *run) {
			must(r.client.Defragment(r.ctx, r.endpoint()))
			equal(r.count(), databaseKeys)
		}},
		{name: "hash, 100 MB", prepare: database, work: func(r *run) {
			each(10, 1, func(int) { equal(must(r.client.HashKV(r.ctx, r.endpoint(), 0)).Hash != 0, true) })
		}},
		{name: "start, 100 MB", prepare: saved, work: func(r *run) {
			r.serve(r.endpoint(), r.flags...)
			equal(r.count(), databaseKeys)
		}},
		{name: "`etcdctl put`", work: prints(50, "etcdctl put k v", "OK", 1)},
		{name: "`etcdctl endpoint status`", work: prints(50, "etcdctl endpoint status -w json", "raftTerm", 1)},
		{name: "`etcdctl get --prefix`, 100 MB", prepare: database, work: prints(3, "etcdctl get --prefix "+prefix, prefix, databaseKeys)},
		{name: "`etcdctl get --prefix -w json`, 100 MB", prepare: database, work: prints(2, "etcdctl get -w json --prefix "+prefix, `"key"`, databaseKeys)},
		{name: "`etcdctl check cluster --without`", work: func(r *run) {
			// The only voter may never stop.
			learner := must(r.client.MemberAddAsLearner(r.ctx, []string{"unix://learner:0"})).Member.ID
			prints(50, fmt.Sprintf("ferrite-etcdctl check cluster --without %x", learner), "may stop now", 1)(r)
		}},
		{name: "`etcdctl history --prefix`, 100 MB", prepare: database, work: prints(1, "ferrite-etcdctl history --prefix "+prefix, prefix, databaseKeys)},
		{name: "`etcdutl backup history`, 100 MB", prepare: backedUp, work: savedHistory},
		{name: "`etcdctl export`, 100 MB", prepare: database, work: prints(1, "ferrite-etcdctl export --prefix "+prefix, prefix, databaseKeys)},
		{name: "`etcdctl import`, 100 MB", prepare: exported, work: func(r *run) {
			r.tool("ferrite-etcdctl import")
			equal(r.count(), databaseKeys)
		}},
		{name: "`etcdctl snapshot save`, 100 MB", prepare: database, work: prints(3, "etcdctl snapshot save saved.db", "Snapshot saved", 1)},
		{name: "`etcdutl snapshot status`, 100 MB", prepare: saved, work: prints(5, "etcdutl snapshot status saved.db -w json", `"revision":1001,`, 1)},
		{name: "`etcdutl snapshot restore`, 100 MB", prepare: saved, work: func(r *run) {
			r.tool("etcdutl snapshot restore saved.db --data-dir restored")
			equal(must(os.Stat(filepath.Join(r.dir, "restored/member/snap/db"))).Size() > databaseKeys*valueBytes, true)
		}},
		{name: "`etcdutl hashkv`, 100 MB", prepare: saved, work: prints(3, "etcdutl hashkv data/member/snap/db -w json", `"hashRevision":1001`, 1)},
		{name: "`etcdutl defrag`, 100 MB", prepare: saved, work: func(r *run) { r.tool("etcdutl defrag --data-dir data") }},
	}
}
