package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// The scenarios in this file fail against etcd; docs/reference/compat.md lists the differences.

// watchWithDefaultLimit has one watcher pause during large puts, and another one start before them. Both have
// gRPC's default limit for the size of a message.
func watchWithDefaultLimit(ctx context.Context, s *suite) error {
	const prefix, count, defaultLimit = "watch_with_default_limit/", 100, 4 << 20
	c, err := s.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	paused, err := c.watch(ctx, prefix, 0, grpc.MaxCallRecvMsgSize(defaultLimit))
	if err != nil {
		return err
	}
	before, err := s.fill(ctx, prefix, count, 300_000)
	if err != nil {
		return err
	}
	if err := paused.events(count); err != nil {
		return err
	}
	late, err := c.watch(ctx, prefix, before+1, grpc.MaxCallRecvMsgSize(defaultLimit))
	if err != nil {
		return err
	}
	return late.events(count)
}

// progressBesideFutureWatcher requests progress on a stream with a watcher whose start revision does not exist yet.
func progressBesideFutureWatcher(ctx context.Context, s *suite) error {
	const present, future = "progress_beside_future_watcher/a", "progress_beside_future_watcher/b"
	put, err := s.client.Put(ctx, present, "x")
	if err != nil {
		return err
	}
	revision := put.Header.Revision
	upToDate := s.client.Watch(ctx, present)
	waiting := s.client.Watch(ctx, future, clientv3.WithRev(revision+2))
	if err := s.client.RequestProgress(ctx); err != nil {
		return err
	}
	if got := <-upToDate; !got.IsProgressNotify() || got.Header.Revision != revision {
		return fmt.Errorf("no progress notification for revision %d: %v", revision, got)
	}
	for range 2 {
		if _, err := s.client.Put(ctx, future, "x"); err != nil {
			return err
		}
	}
	if got := <-waiting; len(got.Events) != 1 || got.Events[0].Kv.ModRevision != revision+2 {
		return fmt.Errorf("the first response is not the event of revision %d: %v", revision+2, got)
	}
	return nil
}
