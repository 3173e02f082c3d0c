package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// tokenKeys are the files of the private keys, by the signature method.
var tokenKeys = sync.OnceValue(func() map[string][]byte {
	rsaKey := x509.MarshalPKCS1PrivateKey(must(rsa.GenerateKey(rand.Reader, 2048)))
	ecKey := must(x509.MarshalECPrivateKey(must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))))
	return map[string][]byte{
		"RS256": pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: rsaKey}),
		"ES256": pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: ecKey}),
		"HS256": []byte(rand.Text()),
	}
})

func writeTokenKeys(dir string) {
	for method, content := range tokenKeys() {
		succeed(os.WriteFile(filepath.Join(dir, method), content, 0o600))
	}
}

// loggedIn puts 100 keys, and makes the client a user who may read them.
func loggedIn(r *run) {
	r.fill(100, 200)
	for _, name := range []string{"root", "reader"} {
		must(r.client.UserAdd(r.ctx, name, "password"))
		must(r.client.RoleAdd(r.ctx, name))
		must(r.client.UserGrantRole(r.ctx, name, name))
	}
	read := clientv3.PermissionType(clientv3.PermRead)
	must(r.client.RoleGrantPermission(r.ctx, "reader", prefix, clientv3.GetPrefixRangeEnd(prefix), read))
	must(r.client.AuthEnable(r.ctx))
	r.config.Username, r.config.Password = "reader", "password"
	r.client = r.connect()
}

func granted(r *run) {
	leases := pb.NewLeaseClient(r.client.ActiveConnection())
	each(10_000, 32, func(n int) {
		equal(must(leases.LeaseGrant(r.ctx, &pb.LeaseGrantRequest{ID: int64(n + 1), TTL: 600})).TTL, 600)
	})
}

func renewals(r *run) {
	each(8, 8, func(int) {
		stream := must(pb.NewLeaseClient(r.client.ActiveConnection()).LeaseKeepAlive(r.ctx))
		for n := range int64(4_000) {
			succeed(stream.Send(&pb.LeaseKeepAliveRequest{ID: n + 1}))
			equal(must(stream.Recv()).TTL, 600)
		}
	})
}

func locks(r *run) {
	var holders atomic.Int32
	each(20, 20, func(int) {
		mutex := concurrency.NewMutex(must(concurrency.NewSession(r.connect())), "lock")
		for range 40 {
			succeed(mutex.Lock(r.ctx))
			equal(holders.Add(1), 1)
			holders.Add(-1)
			succeed(mutex.Unlock(r.ctx))
		}
	})
}

func sessionRows() []row {
	var lease clientv3.LeaseID
	rows := []row{
		{name: "lease, grant", work: granted},
		{name: "lease, renewal", prepare: granted, work: renewals},
		{name: "lease, time to live", prepare: granted, work: func(r *run) {
			each(10_000, 32, func(n int) { equal(must(r.client.TimeToLive(r.ctx, clientv3.LeaseID(n+1))).GrantedTTL, 600) })
		}},
		{name: "lease, list of 10,000", prepare: granted, work: func(r *run) {
			each(100, 1, func(int) { equal(len(must(r.client.Leases(r.ctx)).Leases), 10_000) })
		}},
		{name: "lease, revocation with 100,000 keys", prepare: func(r *run) {
			lease = must(r.client.Grant(r.ctx, 600)).ID
			r.fill(100_000, 100, clientv3.WithLease(lease))
		}, work: func(r *run) { must(r.client.Revoke(r.ctx, lease)); equal(r.count(), 0) }},
		{name: "lock, 20 contenders", work: locks},
		{name: "login, 2 at once", prepare: loggedIn, work: func(r *run) {
			each(20, 2, func(int) { must(r.client.Authenticate(r.ctx, "reader", "password")) })
		}},
		{name: "get with a simple token", prepare: loggedIn, work: gets(15_000, 100, 200, 32)},
	}
	for _, method := range []string{"RS256", "ES256", "HS256"} {
		flags := []string{"--auth-token=jwt,priv-key=" + method + ",sign-method=" + method}
		rows = append(rows, row{name: "get with a JWT of " + method, flags: flags, prepare: loggedIn, work: gets(15_000, 100, 200, 32)})
	}
	return rows
}
