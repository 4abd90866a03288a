package view

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// Time limits of a snapshot.
const (
	answerTimeout   = 5 * time.Second  // for the ranks to answer
	snapshotTimeout = 15 * time.Second // in total
)

// Attach serves a viewer of the calling process's job until ctx is done, and returns its address. Call
// it on one rank. store is the job's allreduce.Config.Store, or nil if the launcher provides it.
//
// The page takes snapshots of all ranks' flight recorders, so the job does no extra work in between.
func Attach(ctx context.Context, store rendezvous.Store) (url string, err error) {
	v := &Viewer{snapshot: func(ctx context.Context) (*diagnose.Report, error) { return queryJob(ctx, store) }}
	s, err := v.Listen(0)
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { _ = s.Close() }) // no caller is left to receive the error
	return s.URL, nil
}

// queryJob collects the flight records of all ranks. If store is nil, it opens the launcher's.
func queryJob(ctx context.Context, store rendezvous.Store) (*diagnose.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()

	if store == nil {
		opened, err := openJobStore(ctx)
		if err != nil {
			return nil, err
		}
		defer opened.Close()
		store = opened
	}

	report, err := diagnose.Query(ctx, store, answerTimeout)
	if err == nil && len(report.Groups) == 0 {
		err = errors.New("the job has no groups; wait until the ranks call Join")
	}
	return report, err
}

func openJobStore(ctx context.Context) (*rdzv.Handle, error) {
	launch, found, err := launcher.FromEnv(env.Get)
	if err != nil {
		return nil, fmt.Errorf("find the job's store: %w", err)
	}
	if !found {
		return nil, errors.New("no launcher found; pass the job's store to view.Attach")
	}

	// Connect as an outsider, which never starts the store.
	launch.Rank = -1
	launch.Serve = false
	return rdzv.Open(ctx, launch, nil)
}
