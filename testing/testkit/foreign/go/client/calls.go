package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// outlives checks that a watch and the connection that it shares with other calls survive them.
func (s *suite) outlives(ctx context.Context, name string, calls func(c *connection) error) error {
	c, err := s.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	w, err := c.watch(ctx, name, 0)
	if err != nil {
		return err
	}
	if err := calls(c); err != nil {
		return err
	}
	if _, err := s.client.Put(ctx, name, "x"); err != nil {
		return err
	}
	if err := w.events(1); err != nil {
		return err
	}
	return c.lived()
}

func cancelledCalls(ctx context.Context, s *suite) error {
	return s.outlives(ctx, "cancelled_calls", func(c *connection) error {
		for range 20 {
			calling, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Millisecond, cancel)
			// Whether a call is answered before it is cancelled does not matter.
			_ = inParallel(100, func(int) error {
				_, err := pb.NewKVClient(c).Range(calling, &pb.RangeRequest{Key: []byte("key")})
				return err
			})
			cancel()
		}
		return nil
	})
}

func timedOutCalls(ctx context.Context, s *suite) error {
	return s.outlives(ctx, "timed_out_calls", func(c *connection) error {
		for round := range 20 {
			calling, cancel := context.WithTimeout(ctx, time.Duration(round+1)*200*time.Microsecond)
			_ = inParallel(100, func(int) error {
				_, err := pb.NewKVClient(c).Range(calling, &pb.RangeRequest{Key: []byte("key")})
				return err
			})
			cancel()
		}
		return nil
	})
}

// refusedLargeRequests sends requests that the server refuses before it has read them.
func refusedLargeRequests(ctx context.Context, s *suite) error {
	content := []byte(value(3 << 20))
	return s.outlives(ctx, "refused_large_requests", func(c *connection) error {
		return inParallel(100, func(int) error {
			_, err := pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: []byte("key"), Value: content})
			if code := status.Code(err); code != codes.ResourceExhausted {
				return fmt.Errorf("3 MiB are answered with %v: %w", code, err)
			}
			return nil
		})
	})
}

func manyStreams(ctx context.Context, s *suite) error {
	return s.outlives(ctx, "many_streams", func(c *connection) error {
		const streams = 1000
		for number := range streams {
			if _, err := c.watch(ctx, fmt.Sprintf("many_streams/%d", number), 0); err != nil {
				return fmt.Errorf("stream %d: %w", number, err)
			}
		}
		return nil
	})
}

func largeMetadata(ctx context.Context, s *suite) error {
	return s.outlives(ctx, "large_metadata", func(c *connection) error {
		ctx := metadata.AppendToOutgoingContext(ctx, "baggage", strings.Repeat("x", 100<<10))
		_, err := pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: []byte("key")})
		return err
	})
}

func healthService(ctx context.Context, s *suite) error {
	c, err := s.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	const serving = grpc_health_v1.HealthCheckResponse_SERVING
	client := grpc_health_v1.NewHealthClient(c)
	checked, err := client.Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	if err != nil {
		return err
	}
	listed, err := client.List(ctx, &grpc_health_v1.HealthListRequest{})
	if err != nil {
		return err
	}
	if checked.Status != serving || len(listed.Statuses) != 1 || listed.Statuses[""].GetStatus() != serving {
		return fmt.Errorf("health is %v, and in the list %v", checked, listed)
	}
	return nil
}

// hashRevision needs a server that nobody else writes to.
func hashRevision(ctx context.Context, s *suite) error {
	put, err := s.client.Put(ctx, "hash_revision", "x")
	if err != nil {
		return err
	}
	hashed, err := pb.NewMaintenanceClient(s.client.ActiveConnection()).Hash(ctx, &pb.HashRequest{})
	if err == nil && hashed.Header.Revision != put.Header.Revision {
		err = fmt.Errorf("the hash is of revision %d instead of %d", hashed.Header.Revision, put.Header.Revision)
	}
	return err
}

func postToUncleanPath(ctx context.Context, s *suite) error {
	const key = "post_to_unclean_path"
	scheme, transport := "http", &http.Transport{TLSClientConfig: s.tls}
	defer transport.CloseIdleConnections()
	if s.tls != nil {
		scheme = "https"
	}
	encode := base64.StdEncoding.EncodeToString
	body := fmt.Sprintf(`{"key":%q,"value":%q}`, encode([]byte(key)), encode([]byte("posted")))
	url := scheme + "://" + s.endpoints[0] + "//v3/kv/put"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader([]byte(body)))
	if err != nil {
		return err
	}
	response, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	got, err := s.client.Get(ctx, key)
	if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "posted") {
		err = fmt.Errorf("nothing was written; the answer is %s %s", response.Status, answer)
	}
	return err
}

func pathWithoutSlash(ctx context.Context, s *suite) error {
	c, err := s.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	request, response := &grpc_health_v1.HealthCheckRequest{}, &grpc_health_v1.HealthCheckResponse{}
	err = c.Invoke(ctx, "grpc.health.v1.Health/Check", request, response)
	if code := status.Code(err); code != codes.Unimplemented {
		return fmt.Errorf("the answer is %v: %w", code, err)
	}
	return c.lived()
}

// namelessCertificate turns authentication on. A caller whose certificate has no common name is known, but
// has no rights.
func namelessCertificate(ctx context.Context, s *suite) (err error) {
	const password = "secret"
	if _, err := s.client.UserAdd(ctx, "root", password); err != nil {
		return err
	}
	if _, err := s.client.UserGrantRole(ctx, "root", "root"); err != nil {
		return err
	}
	if _, err := s.client.AuthEnable(ctx); err != nil {
		return err
	}
	defer func() {
		root, dialErr := clientv3.New(clientv3.Config{
			Endpoints: s.client.Endpoints(), TLS: s.tls, Username: "root", Password: password,
		})
		if dialErr != nil {
			err = errors.Join(err, dialErr)
			return
		}
		defer root.Close()
		_, disableErr := root.AuthDisable(ctx)
		err = errors.Join(err, disableErr)
	}()
	client, err := s.newClient(s.nameless)
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := client.MemberList(ctx); err != nil {
		return fmt.Errorf("member list: %w", err)
	}
	if _, err := client.Grant(ctx, 60); err != nil {
		return fmt.Errorf("lease grant: %w", err)
	}
	// What `etcdctl endpoint health` asks for: this refusal counts as healthy.
	if _, err := client.Get(ctx, "health"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return fmt.Errorf("get: %w instead of permission denied", err)
	}
	if _, err := client.Put(ctx, "key", "value"); err == nil {
		return errors.New("a caller without rights writes")
	}
	return nil
}

// issuedUser needs the certificate of a user who may write only the keys that begin with the scenario's name.
func issuedUser(ctx context.Context, s *suite) error {
	if _, err := s.client.Put(ctx, "issued_user", "v"); err != nil {
		return err
	}
	if _, err := s.client.Put(ctx, "elsewhere", "v"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return fmt.Errorf("a put without permission returns %v", err)
	}
	return nil
}
