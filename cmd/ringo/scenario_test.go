package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// scenarioVariable makes the test binary act as a rank and names the scenario to run.
const scenarioVariable = "RINGO_TEST_SCENARIO"

// runScenario is the main function of such a rank. It runs in the test's directory.
func runScenario(scenario string) int {
	rank := os.Getenv("RINGO_RANK")
	switch scenario {
	case "sum": // join using only the environment
		if err := sum(); err != nil {
			fmt.Println(err)
			return 1
		}
		fmt.Println("torchrun's:", os.Getenv("RANK"), os.Getenv("WORLD_SIZE"), os.Getenv("LOCAL_RANK"), os.Getenv("MASTER_ADDR"))
	case "fail", "die":
		if rank != "1" {
			return await(syscall.SIGTERM)
		}
		awaitFiles("ready-*", 2)
		fmt.Println("something is wrong")
		if scenario == "die" {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		return 7
	case "graceful":
		return await(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	case "ignore-signals": // also starts a child process
		signal.Ignore(syscall.SIGINT, syscall.SIGTERM)
		child := exec.Command("sleep", "60")
		if err := child.Start(); err != nil {
			return 1
		}
		fmt.Println("ready", os.Getpid(), child.Process.Pid)
		_ = child.Wait()
	case "checkpoint": // exits only on SIGUSR1 after SIGTERM
		saved := make(chan os.Signal, 1)
		signal.Notify(saved, syscall.SIGUSR1)
		await(syscall.SIGTERM)
		<-saved
	case "idle":
		g, err := allreduce.Join(context.Background(), allreduce.Config{DumpDir: "none"})
		if err != nil {
			return exitCode(err)
		}
		defer g.Close()
		return await(syscall.SIGTERM)
	case "grow":
		return exitCode(grow())
	case "train":
		return exitCode(train())
	case "recover": // rank 1 fails once; rank 0 waits for its restart
		if rank == "1" && os.Mkdir("failed", 0o755) == nil {
			return 3
		}
		if rank == "1" {
			return exitCode(os.WriteFile("again", nil, 0o644))
		}
		awaitFiles("again", 1)
	}
	return 0
}

// awaitFiles waits until n files match pattern.
func awaitFiles(pattern string, n int) {
	for {
		if found, _ := filepath.Glob(pattern); len(found) == n {
			return
		}
		//nolint:forbidigo // polls for files written by other processes
		time.Sleep(time.Millisecond)
	}
}

func exitCode(err error) int {
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// await announces readiness, waits for one of signals and prints it.
func await(signals ...os.Signal) int {
	c := make(chan os.Signal, 1)
	signal.Notify(c, signals...)
	fmt.Println("ready", os.Getpid())
	if err := os.WriteFile("ready-"+os.Getenv("RINGO_RANK"), nil, 0o644); err != nil {
		return exitCode(err)
	}
	fmt.Println("got", <-c)
	return 0
}

func sum() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	x := []int64{int64(g.Rank() + 1)}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("the sum is", x[0])
	return errors.Join(err, g.Close())
}

// train runs AllReduce in a loop, shrinking and growing the group as needed. The victim kills
// itself at a given step, and all ranks exit once its replacement has joined.
func train() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	var victim, last int
	if _, err := fmt.Sscan(os.Getenv("RINGO_TEST_VICTIM"), &victim, &last); err != nil {
		return err
	}
	dying, again := os.Getenv("RINGO_RANK") == fmt.Sprint(victim), int64(0)
	if dying && os.Mkdir("died", 0o755) != nil {
		dying, again = false, 1
	}
	for step := 0; ; step++ {
		if dying && step == last {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		x := []int64{1, again}
		next, err := g, allreduce.AllReduce(ctx, g, x, reduce.Sum)
		switch {
		case err != nil:
			next, err = g.Shrink(ctx)
		case x[0] != int64(g.Size()):
			err = fmt.Errorf("sum over %d ranks is %d", g.Size(), x[0])
		case x[1] > 0:
			fmt.Println("trained on", x[0])
			return g.Close()
		default:
			if next, err = g.Grow(ctx); err != nil {
				next, err = g.Shrink(ctx)
			}
		}
		if err != nil {
			return err
		}
		if next != g {
			_ = g.Close() // the old group may have aborted
			g = next
		}
	}
}

// grow admits joining ranks until the group has four.
func grow() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	fmt.Println("ready", os.Getpid())
	for err == nil && g.Size() < 4 {
		old := g
		if g, err = old.Grow(ctx); err == nil && g != old {
			err = old.Close()
		}
	}
	if err != nil {
		return err
	}
	x := []int64{1}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("grew to", x[0])
	return errors.Join(err, g.Close())
}
