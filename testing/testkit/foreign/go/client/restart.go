package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	restartUser     = "root"
	restartPassword = "secret"
)

// rollingRestart makes calls of all kinds until SIGTERM, while its caller restarts the members. It repeats no call itself.
func rollingRestart(ctx context.Context, s *suite) error {
	stop, release := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer release()
	client, err := enableAuth(ctx, s)
	if err != nil {
		return err
	}
	defer client.Close()
	calls, err := restartCalls(ctx, client)
	if err != nil {
		return err
	}
	var begun atomic.Int32
	return inParallel(len(calls), func(number int) error {
		for count := 0; stop.Err() == nil; count++ {
			if err := calls[number](); err != nil {
				fmt.Fprintf(os.Stderr, "call %d of kind %d: %v\n", count, number, err)
				return err
			}
			if count == 0 && int(begun.Add(1)) == len(calls) {
				fmt.Fprintln(os.Stderr, "all calls have begun")
			}
			time.Sleep(5 * time.Millisecond)
		}
		return nil
	})
}

func enableAuth(ctx context.Context, s *suite) (*clientv3.Client, error) {
	_, added := s.client.UserAdd(ctx, restartUser, restartPassword)
	_, granted := s.client.UserGrantRole(ctx, restartUser, "root")
	_, enabled := s.client.AuthEnable(ctx)
	if err := errors.Join(added, granted, enabled); err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{
		Endpoints: s.client.Endpoints(), TLS: s.tls, Username: restartUser, Password: restartPassword,
	})
}

func restartCalls(ctx context.Context, client *clientv3.Client) ([]func() error, error) {
	lease, err := client.Grant(ctx, 600)
	if err != nil {
		return nil, err
	}
	events := client.Watch(clientv3.WithRequireLeader(ctx), "watched", clientv3.WithRev(1))
	putAndWatch := func() error {
		put, err := client.Put(ctx, "watched", "v", clientv3.WithLease(lease.ID))
		if err != nil {
			return err
		}
		if got := <-events; len(got.Events) != 1 || got.Events[0].Kv.ModRevision != put.Header.Revision {
			return fmt.Errorf("the watcher gets %v for revision %d: %w", got.Events, put.Header.Revision, got.Err())
		}
		return nil
	}
	large := value(1_500_000)
	return []func() error{
		putAndWatch,
		func() error { return errorOf(client.Put(ctx, "small", "v")) },
		func() error { return errorOf(client.Get(ctx, "watched")) },
		func() error { return errorOf(client.Authenticate(ctx, restartUser, restartPassword)) },
		func() error { return errorOf(client.KeepAliveOnce(ctx, lease.ID)) },
		func() error {
			// The pause keeps the database small.
			time.Sleep(300 * time.Millisecond)
			return errorOf(client.Put(ctx, "large", large))
		},
	}, nil
}

func errorOf[T any](_ T, err error) error {
	return err
}
