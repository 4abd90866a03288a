package main

import (
	"context"
	"errors"
	"os"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce"
)

// exitVariable tells the scenario "early-exit" when rank 0 exits, and what the other ranks do then.
const exitVariable = "RINGO_TEST_EXIT"

var errOwnReason = errors.New("cannot save the results")

// exitEarly is the scenario "early-exit", in which rank 0 exits with status 0 before the others.
func exitEarly() error {
	ctx := context.Background()
	mode := os.Getenv(exitVariable)
	rank, _ := strconv.Atoi(os.Getenv("RINGO_RANK"))
	config := allreduce.Config{DumpDir: "none"}
	if mode == "before Join" && rank == 0 {
		return nil
	}

	g, err := allreduce.Join(ctx, config)
	if err != nil {
		return err
	}
	if err := g.Barrier(ctx); err != nil {
		return err
	}
	if err := os.WriteFile("joined-"+strconv.Itoa(rank), nil, 0o644); err != nil {
		return err
	}

	if rank == 0 {
		awaitFiles("joined-*", g.Size())
		if mode == "without Close" || mode == "finished" {
			return nil
		}
		return g.Close()
	}
	return continueWithoutRank0(ctx, g, mode)
}

// continueWithoutRank0 is the part of the remaining ranks in exitEarly.
func continueWithoutRank0(ctx context.Context, g *allreduce.Group, mode string) error {
	message := make([]byte, 1)
	switch mode {
	case "before Recv":
		return allreduce.Recv(ctx, g, message, 0)
	case "before Wait":
		w, err := g.Start(ctx, allreduce.RecvRequest(message, 0))
		if err != nil {
			return err
		}
		return w.Wait(ctx)
	case "before another Join":
		if err := g.Close(); err != nil {
			return err
		}
		_, err := allreduce.Join(ctx, allreduce.Config{Name: "second", DumpDir: "none"})
		return err
	case "before Shrink":
		_ = g.Barrier(ctx) // fails
		_, err := g.Shrink(ctx)
		return err
	case "finished":
		<-g.Done()
		_ = g.Close() // the group has aborted
		return errOwnReason
	case "handled":
		_ = allreduce.Recv(ctx, g, message, 0) // fails
		return errors.Join(allreduce.Send(ctx, g, message, g.Rank()), errOwnReason)
	default:
		return g.Barrier(ctx)
	}
}
