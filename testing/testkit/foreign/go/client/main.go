// Command client uses an etcd server as Go programs do: with clientv3 and with plain grpc-go.
//
// It prints one line for each scenario and exits with 1 when one of them fails. The scenarios describe
// etcd's behavior; the tests run the same program against etcd and against Ferrite. -ferrite adds
// scenarios in which Ferrite differs.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A scenario is one thing that a server has to do right. The names of its keys begin with its own.
type scenario struct {
	name string
	// where tells which servers the scenario applies to.
	where place
	run   func(ctx context.Context, s *suite) error
}

// place restricts a scenario. The zero value applies to every server.
type place struct {
	// memberOnly excludes grpc-proxy, which does not offer what the scenario needs.
	memberOnly bool
	// plainOnly excludes TLS, where etcd's answer comes from another HTTP/2 library.
	plainOnly bool
	// namelessOnly needs a client certificate without a common name.
	namelessOnly bool
	// ferriteOnly excludes etcd, which behaves differently.
	ferriteOnly bool
	// namedOnly needs -only, because the caller takes part.
	namedOnly bool
}

func scenarios() []scenario {
	member := place{memberOnly: true}
	return []scenario{
		{"values", place{}, values},
		{"transactions", place{}, transactions},
		{"watches", place{}, watches},
		{"leases", place{}, leases},
		{"locks", place{}, locks},
		{"elections", place{}, elections},
		{"goroutines", place{}, goroutines},
		// These two read the whole database, so they come before the scenarios that write much.
		{"snapshot", place{}, snapshot},
		{"hash_revision", member, hashRevision},
		{"one_large_value", place{}, oneLargeValue},
		{"many_large_values", place{}, manyLargeValues},
		{"watch_from_the_past", place{}, watchFromThePast},
		{"watch_read_late", place{}, watchReadLate},
		{"watch_with_default_limit", place{ferriteOnly: true}, watchWithDefaultLimit},
		{"progress_beside_future_watcher", place{memberOnly: true, ferriteOnly: true}, progressBesideFutureWatcher},
		{"watch_beside_large_reads", member, watchBesideLargeReads},
		{"cancelled_calls", place{}, cancelledCalls},
		{"timed_out_calls", place{}, timedOutCalls},
		{"refused_large_requests", member, refusedLargeRequests},
		{"many_streams", place{}, manyStreams},
		{"large_metadata", place{}, largeMetadata},
		{"health", member, healthService},
		{"post_to_unclean_path", member, postToUncleanPath},
		{"path_without_slash", place{memberOnly: true, plainOnly: true}, pathWithoutSlash},
		{"nameless_certificate", place{memberOnly: true, namelessOnly: true}, namelessCertificate},
		{"rolling_restart", place{namedOnly: true}, rollingRestart},
		{"issued_user", place{namedOnly: true}, issuedUser},
	}
}

func (p place) includes(s *suite) bool {
	return !(p.memberOnly && s.proxied) &&
		!(p.ferriteOnly && !s.ferrite) &&
		!(p.plainOnly && s.tls != nil) &&
		!(p.namelessOnly && s.nameless == nil)
}

func main() {
	var (
		endpoints    = flag.String("endpoints", "127.0.0.1:2379", "host:port of each member, separated by commas")
		ca           = flag.String("cacert", "", "file with the CA of the server's certificate; TLS is used when it is set")
		cert         = flag.String("cert", "", "file with the client's certificate")
		key          = flag.String("key", "", "file with the key of -cert")
		namelessCert = flag.String("nameless-cert", "", "file with a client certificate without a common name")
		namelessKey  = flag.String("nameless-key", "", "file with the key of -nameless-cert")
		proxied      = flag.Bool("proxied", false, "the endpoints are grpc-proxies")
		ferrite      = flag.Bool("ferrite", false, "the server is Ferrite")
		only         = flag.String("only", "", "names of the scenarios to run, separated by commas; all by default")
		timeout      = flag.Duration("timeout", time.Minute, "time limit for one scenario")
		latency      = flag.Duration("latency", 150*time.Millisecond, "time in which a watch event has to arrive")
	)
	flag.Parse()
	s := &suite{
		endpoints: strings.Split(*endpoints, ","),
		proxied:   *proxied,
		ferrite:   *ferrite,
		latency:   *latency,
	}
	var err error
	if *ca != "" {
		s.tls, err = tlsConfig(*ca, *cert, *key)
		exitOn(err)
	}
	if *namelessCert != "" {
		s.nameless, err = tlsConfig(*ca, *namelessCert, *namelessKey)
		exitOn(err)
	}
	exitOn(s.connect())
	defer s.client.Close()
	if !runAll(s, *only, *timeout) {
		os.Exit(1)
	}
}

// runAll reports whether all scenarios passed.
func runAll(s *suite, only string, timeout time.Duration) bool {
	var wanted []string
	if only != "" {
		wanted = strings.Split(only, ",")
	}
	passed, ran := true, 0
	for _, scenario := range scenarios() {
		if (wanted != nil || scenario.where.namedOnly) && !slices.Contains(wanted, scenario.name) {
			continue
		}
		if !scenario.where.includes(s) {
			continue
		}
		ran++
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		start := time.Now()
		// A second run against the same server begins like the first.
		_, err := s.client.Delete(ctx, scenario.name, clientv3.WithPrefix())
		if err == nil {
			err = scenario.run(ctx, s)
		}
		cancel()
		took := time.Since(start).Round(time.Millisecond)
		if err != nil {
			passed = false
			fmt.Printf("FAIL %s after %v: %v\n", scenario.name, took, err)
			continue
		}
		fmt.Printf("ok %s in %v\n", scenario.name, took)
	}
	if ran == 0 {
		fmt.Println("FAIL no scenario was run")
	}
	return passed && ran > 0
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func tlsConfig(ca, cert, key string) (*tls.Config, error) {
	pem, err := os.ReadFile(ca)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, errors.New("no certificate in " + ca)
	}
	if cert != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}
