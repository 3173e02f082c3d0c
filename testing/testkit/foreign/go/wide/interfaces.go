package main

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var web = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}, Timeout: rowLimit}

func body(response *http.Response, err error) []byte {
	succeed(err)
	defer response.Body.Close()
	equal(response.StatusCode, http.StatusOK)
	return must(io.ReadAll(response.Body))
}

// post calls the JSON gateway.
func (r *run) post(path string, request map[string][]byte) []byte {
	return body(web.Post("http://"+r.endpoint()+"/v3/kv/"+path, "application/json", bytes.NewReader(must(json.Marshal(request)))))
}

func gatewayPuts(count, size int) func(*run) {
	return func(r *run) {
		each(count, 8, func(n int) { r.post("put", map[string][]byte{"key": []byte(key(n)), "value": []byte(value(n, size))}) })
		equal(r.count(), count)
	}
}

func gatewayLists(count, pairs int) func(*run) {
	return func(r *run) {
		each(count, 2, func(int) {
			found := r.post("range", map[string][]byte{"key": []byte(prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(prefix))})
			equal(bytes.Count(found, []byte(`"key"`)), pairs)
		})
	}
}

// proxied puts keys, and then starts a proxy through which the row works.
func proxied(command string, keys, size int) func(*run) {
	return func(r *run) {
		r.fill(keys, size)
		address := freeAddress()
		r.serve(address, command, "start", "--endpoints="+r.endpoint(), "--listen-addr="+address)
	}
}

func interfaceRows() []row {
	return []row{
		{name: "new connection and a get", prepare: filled(1, 200), work: func(r *run) {
			each(1_500, 8, func(int) {
				client := must(clientv3.New(r.config))
				equal(must(client.Get(r.ctx, key(0))).Count, 1)
				succeed(client.Close())
			})
		}},
		{name: "member list", work: func(r *run) {
			each(15_000, 16, func(int) { equal(len(must(r.client.MemberList(r.ctx)).Members), 1) })
		}},
		{name: "status, on a new connection", work: func(r *run) {
			each(1_500, 8, func(int) { equal(must(r.client.Status(r.ctx, r.endpoint())).Leader != 0, true) })
		}},
		{name: "`/metrics`", work: func(r *run) {
			each(300, 1, func(int) {
				equal(bytes.Contains(body(web.Get("http://"+r.endpoint()+"/metrics")), []byte("etcd_server_has_leader 1")), true)
			})
		}},
		{name: "`/health`", work: func(r *run) {
			each(5_000, 4, func(int) {
				equal(bytes.Contains(body(web.Get("http://"+r.endpoint()+"/health")), []byte("true")), true)
			})
		}},
		{name: "JSON gateway, put, 100 B", work: gatewayPuts(5_000, 100)},
		{name: "JSON gateway, put, 500 kB", work: gatewayPuts(100, 500_000)},
		{name: "JSON gateway, list, 1 key", prepare: filled(1, 200), work: gatewayLists(5_000, 1)},
		{name: "JSON gateway, list, 20,000 keys", prepare: filled(20_000, 200), work: gatewayLists(10, 20_000)},
		{name: "`grpc-proxy`, put", prepare: proxied("grpc-proxy", 0, 1), work: puts(10_000, 100, 32)},
		{name: "`grpc-proxy`, get, 1 MB", prepare: proxied("grpc-proxy", 50, 1_000_000), work: gets(200, 50, 1_000_000, 4)},
		{name: "`grpc-proxy`, watch, 100 connections", prepare: proxied("grpc-proxy", 0, 1), work: liveEvents(100, 1, 500, 200)},
		{name: "`gateway`, put", prepare: proxied("gateway", 0, 1), work: puts(10_000, 100, 32)},
	}
}
