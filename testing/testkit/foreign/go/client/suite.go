package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// maxMessageBytes is a client-side limit that no scenario reaches.
const maxMessageBytes = 1 << 30

// A suite is a server under test, and a client whose connection most scenarios share.
type suite struct {
	endpoints []string
	tls       *tls.Config
	nameless  *tls.Config
	proxied   bool
	ferrite   bool
	latency   time.Duration
	client    *clientv3.Client
}

func (s *suite) connect() (err error) {
	s.client, err = s.newClient(s.tls)
	return err
}

// newClient returns a client that looks like most programs: nothing but endpoints and TLS is configured.
func (s *suite) newClient(config *tls.Config) (*clientv3.Client, error) {
	scheme := "http://"
	if config != nil {
		scheme = "https://"
	}
	var urls []string
	for _, endpoint := range s.endpoints {
		urls = append(urls, scheme+endpoint)
	}
	return clientv3.New(clientv3.Config{Endpoints: urls, TLS: config, DialTimeout: 10 * time.Second})
}

// A connection is one that counts how often it had to be made.
type connection struct {
	*grpc.ClientConn
	dials atomic.Int32
}

// dial opens a plain gRPC connection to the first endpoint.
func (s *suite) dial() (*connection, error) {
	c := &connection{}
	creds := insecure.NewCredentials()
	if s.tls != nil {
		creds = credentials.NewTLS(s.tls)
	}
	dialer := func(ctx context.Context, address string) (net.Conn, error) {
		c.dials.Add(1)
		return (&net.Dialer{}).DialContext(ctx, "tcp", address)
	}
	var err error
	c.ClientConn, err = grpc.NewClient("passthrough:///"+s.endpoints[0],
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(dialer),
		grpc.WithDefaultCallOptions(
			grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)))
	return c, err
}

// lived returns an error if the connection was lost and made again.
func (c *connection) lived() error {
	if dials := c.dials.Load(); dials != 1 {
		return fmt.Errorf("the connection was made %d times", dials)
	}
	return nil
}

// A watcher is a raw watch stream, which ends with its connection; clientv3 would resume it silently.
type watcher struct {
	pb.Watch_WatchClient
}

// watch starts a watcher of a prefix and returns when the server has created it.
func (c *connection) watch(
	ctx context.Context, prefix string, revision int64, options ...grpc.CallOption,
) (*watcher, error) {
	stream, err := pb.NewWatchClient(c).Watch(ctx, options...)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{
		Key:           []byte(prefix),
		RangeEnd:      []byte(clientv3.GetPrefixRangeEnd(prefix)),
		StartRevision: revision,
	}
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	if err := stream.Send(request); err != nil {
		return nil, err
	}
	response, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if !response.Created || response.Canceled {
		return nil, fmt.Errorf("the watcher was not created: %v", response)
	}
	return &watcher{stream}, nil
}

// events receives until there were count events.
func (w *watcher) events(count int) error {
	for got := 0; got < count; {
		response, err := w.Recv()
		if err != nil {
			return fmt.Errorf("after %d of %d events: %w", got, count, err)
		}
		got += len(response.Events)
	}
	return nil
}

// value returns size bytes that differ from call to call, so that neither side can compress them.
func value(size int) string {
	random := rand.NewChaCha8([32]byte{byte(size), byte(size >> 8), byte(rand.Uint32())})
	var buffer bytes.Buffer
	buffer.Grow(size)
	chunk := make([]byte, min(size, 4096))
	for buffer.Len() < size {
		random.Read(chunk)
		buffer.Write(chunk[:min(len(chunk), size-buffer.Len())])
	}
	return buffer.String()
}

// inParallel runs work(0) to work(count-1) in goroutines of their own and returns the first error.
func inParallel(count int, work func(number int) error) error {
	var group sync.WaitGroup
	failed := make(chan error, count)
	for number := range count {
		group.Go(func() {
			if err := work(number); err != nil {
				failed <- fmt.Errorf("%d of %d: %w", number, count, err)
			}
		})
	}
	group.Wait()
	close(failed)
	return <-failed
}

// fill writes count values of a size below a prefix and returns the revision before the first.
func (s *suite) fill(ctx context.Context, prefix string, count, size int) (int64, error) {
	const writers = 8
	before, err := s.client.Get(ctx, prefix)
	if err != nil {
		return 0, err
	}
	content := value(size)
	err = inParallel(writers, func(writer int) error {
		for number := writer; number < count; number += writers {
			if _, err := s.client.Put(ctx, fmt.Sprintf("%s%06d", prefix, number), content); err != nil {
				return err
			}
		}
		return nil
	})
	return before.Header.Revision, err
}
