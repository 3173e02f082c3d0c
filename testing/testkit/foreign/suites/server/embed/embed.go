// Package embed has the names of etcd's package that the storage tests of Kubernetes use. It runs the program "etcd" from PATH.
package embed

import (
	"bufio"
	"fmt"
	"io"
	"net/url"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Config has only the settings that the tests change, so that a test with another setting does not compile.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ClientTLSInfo                         transport.TLSInfo
	QuotaBackendBytes                     int64
	UnsafeNoFsync                         bool
	WatchProgressNotifyInterval           time.Duration
	// ZapLoggerBuilder is ignored.
	ZapLoggerBuilder any
}

// NewConfig returns the default settings.
func NewConfig() *Config { return &Config{Name: "default"} }

// NewZapLoggerBuilder discards the logger, which another process cannot use.
func NewZapLoggerBuilder(any) any { return nil }

// InitialClusterFromName describes a cluster of one member.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

func (c *Config) flags() []string {
	return []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		"--listen-peer-urls=" + c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls=" + c.AdvertisePeerUrls[0].String(),
		"--listen-client-urls=" + c.ListenClientUrls[0].String(),
		"--advertise-client-urls=" + c.AdvertiseClientUrls[0].String(),
		"--cert-file=" + c.ClientTLSInfo.CertFile,
		"--key-file=" + c.ClientTLSInfo.KeyFile,
		"--trusted-ca-file=" + c.ClientTLSInfo.TrustedCAFile,
		fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes),
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
		fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval),
	}
}

// Etcd is a running member. It also stands for etcd's types of the server and the cluster.
type Etcd struct {
	Server       *Etcd
	clientURL    string
	command      *exec.Cmd
	stopping     atomic.Bool
	ready, ended chan struct{}
	failure      chan error
}

// StartEtcd starts a member and waits until it serves clients.
func StartEtcd(config *Config) (*Etcd, error) {
	e := &Etcd{
		clientURL: config.AdvertiseClientUrls[0].String(),
		command:   exec.Command("etcd", config.flags()...),
		ready:     make(chan struct{}),
		ended:     make(chan struct{}),
		failure:   make(chan error, 1),
	}
	e.Server = e
	log, err := e.command.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := e.command.Start(); err != nil {
		return nil, err
	}
	go e.supervise(log)
	select {
	case <-e.ready:
		return e, nil
	case err := <-e.failure:
		return nil, err
	}
}

// supervise reads the log until the process ends.
func (e *Etcd) supervise(log io.Reader) {
	defer close(e.ended)
	defer close(e.failure)
	var text strings.Builder
	log = io.TeeReader(log, &text)
	for lines := bufio.NewScanner(log); lines.Scan(); {
		if strings.Contains(lines.Text(), "ready to serve client requests") {
			close(e.ready)
			break
		}
	}
	// An error only shortens the reported log.
	_, _ = io.Copy(io.Discard, log)
	if err := e.command.Wait(); !e.stopping.Load() {
		e.failure <- fmt.Errorf("the member has ended (%v):\n%s", err, text.String())
	}
}

// Close kills the member and waits for its end.
func (e *Etcd) Close() {
	e.stopping.Store(true)
	// This fails only if the process has already ended.
	_ = e.command.Process.Kill()
	<-e.ended
}

// Stop is the same as Close.
func (e *Etcd) Stop() { e.Close() }

// Err reports an end of the member that Close has not caused.
func (e *Etcd) Err() <-chan error { return e.failure }

// ReadyNotify returns a channel that is closed once the member serves clients.
func (e *Etcd) ReadyNotify() <-chan struct{} { return e.ready }

// Cluster returns the cluster, which has only this member.
func (e *Etcd) Cluster() *Etcd { return e }

// ClientURLs returns the endpoints of the cluster.
func (e *Etcd) ClientURLs() []string { return []string{e.clientURL} }
