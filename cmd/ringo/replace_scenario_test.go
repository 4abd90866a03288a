package main

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/env"
)

// replaceExcluded makes the first process of rank 1 freeze, or hang in a barrier. The others go on once they are three.
func replaceExcluded(freeze bool) error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{MinSize: 3, DumpDir: "none"})
	if err != nil {
		return err
	}

	if g.Generation() == 1 {
		if g.Rank() == 1 {
			if err := os.WriteFile("joined", nil, 0o644); err != nil {
				return err
			}
			if freeze {
				_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			}
			<-time.After(time.Hour)
		}

		defer g.Close()
		awaitFiles("joined", 1) // a rank that is evicted within Join would start over
		if freeze {
			g, err = g.Recover(ctx, g.Barrier(ctx))
		} else {
			g, err = g.Shrink(ctx, 1)
		}
		if err != nil {
			return err
		}
	}

	if err := g.Barrier(ctx); err != nil {
		return err
	}
	fmt.Println("finished with", g.Size(), "ranks")
	return g.Close()
}

// outlastJoinTimeout makes rank 1 of two crash. Rank 0 then works for longer than the join timeout of the replacement,
// and either admits it or finishes without it.
func outlastJoinTimeout(admit bool) error {
	timeout, err := env.Duration("RINGO_TEST_TIMEOUT")
	if err != nil {
		return err
	}

	c := allreduce.Config{DumpDir: "none"}
	isReplacement := os.Getenv("RINGO_RANK") == "1" && !isFirstProcess("crashed")
	if isReplacement {
		c.JoinTimeout = timeout
		isFirstProcess("replaced")
	}
	ctx := context.Background()
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}

	if !isReplacement {
		if g.Rank() == 1 {
			os.Exit(9)
		}
		if g, err = g.Recover(ctx, g.Barrier(ctx)); err != nil {
			return err
		}
		awaitFiles("replaced", 1)
		<-time.After(2 * timeout)
	}

	for admit && g.Size() < 2 {
		if g, err = g.Grow(ctx); err != nil {
			return err
		}
	}
	fmt.Println("finished with", g.Size(), "ranks")
	return g.Close()
}
