package selflaunch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// AwaitRank waits until all workers of a job with RINGO_RANK=auto have arrived, and then puts this process's rank
// in l and in the environment. It does nothing in other jobs. timeout is as allreduce.Config.JoinTimeout.
//
// The commands need their rank before they call allreduce.Join: to select a GPU, to decide who prints, and to
// report why Join fails. AwaitRank therefore uses only the store, and no transport.
func (l *Launcher) AwaitRank(ctx context.Context, timeout time.Duration) error {
	if l.Rank != launcher.AutoRank {
		return nil
	}

	resolved, err := allreduce.Config{JoinTimeout: timeout}.Resolve()
	if err != nil {
		return cli.Usagef("%w", err)
	}
	gen, err := meetWorkers(ctx, &resolved)
	if err != nil {
		return fmt.Errorf("get a rank for RINGO_RANK=auto: %w", err)
	}

	l.Rank = gen.Self
	return exportRank(gen)
}

// meetWorkers forms a group of all workers, and leaves it again.
func meetWorkers(ctx context.Context, c *allreduce.Config) (*membership.Generation, error) {
	launch, _, err := launcher.FromEnv(env.Get)
	if err != nil {
		return nil, err
	}
	launch.Rank = c.Rank // 0 for a single worker without a store

	limit := func(ctx context.Context) (context.Context, context.CancelFunc) {
		if c.JoinTimeout < 0 {
			return context.WithCancel(ctx)
		}
		return context.WithTimeoutCause(ctx, c.JoinTimeout, fmt.Errorf("%w after %v", allreduce.ErrTimeout, c.JoinTimeout))
	}
	config := membership.Config{StoreLaunch: launch, Launch: launch, Name: "ranks", PeerTimeout: c.PeerTimeout, Log: c.Logger}
	node, err := membership.Join(ctx, config, limit, rollCall{})
	if err != nil {
		return nil, err
	}
	return node.Latest(), node.Close()
}

// A rollCall is a membership.DataPlane that only checks that all members are alive.
type rollCall struct{}

func (rollCall) Prepare(context.Context, *rdzv.Handle) error { return nil }

func (rollCall) Connect(ctx context.Context, gen *membership.Generation) error {
	err := gen.Confirm(ctx)
	if errors.Is(err, membership.ErrAborted) {
		return &membership.InterruptedError{Cause: err}
	}
	if err != nil {
		return err
	}

	own := gen.Members[gen.Self].WorldSize
	for _, m := range gen.Members {
		if m.WorldSize != own {
			return fmt.Errorf("%w: RINGO_WORLD_SIZE is %d here, but %d on %s", allreduce.ErrConfigMismatch, own, m.WorldSize, m.Label())
		}
	}
	return nil
}

// exportRank sets the variables that a launcher would have set for the member gen.Self. It cannot ask
// Group.LocalRank, because the commands select their GPU by the local rank before they have a group.
func exportRank(gen *membership.Generation) error {
	localRank, localSize := 0, 0
	for rank, m := range gen.Members {
		if m.Host != gen.Members[gen.Self].Host {
			continue
		}
		if rank < gen.Self {
			localRank++
		}
		localSize++
	}

	setDefault := func(name string, value int) error {
		return os.Setenv(name, cmp.Or(env.Get(name), strconv.Itoa(value)))
	}
	return errors.Join(
		os.Setenv("RINGO_RANK", strconv.Itoa(gen.Self)),
		setDefault("RINGO_LOCAL_RANK", localRank),
		setDefault("RINGO_LOCAL_WORLD_SIZE", localSize),
	)
}
