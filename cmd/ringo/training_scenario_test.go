package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// scriptVariable tells the scenario "ddp" what its processes do. It has words such as "1.2=abort", which stands
// for the second process of launch rank 1. The actions are:
//
//	crash      is killed just after Resume
//	die        is killed after the first step
//	quit       exits with status 0 after the first step
//	doomed     is killed once the file "proceed" exists
//	late       waits for the file "resume" before it joins
//	load       takes longer between Join and Next than the launcher leaves to an excluded rank
//	freeze     stops itself with SIGSTOP between Join and Next
//	pause      waits for the file "resume" after the first step
//	shape      has another model
//	setting    has another setting of the group
//	abort      calls Abort while it is joining, and ends with log.Fatal
//	panic      calls Abort after its first Next, and panics
//	stall      waits in its first Next until the file "resume" exists
//
// The job trains until the file "proceed" exists. If the file "hold" exists, new processes wait for "resume".
const scriptVariable = "RINGO_TEST_SCRIPT"

var errOtherProgram = fmt.Errorf("%w: this is another program", allreduce.ErrMismatch)

// runTraining is the scenario "ddp".
func runTraining() int {
	ddp.Exit(trainAs(scriptedAction()))
	return 0
}

// scriptedAction returns the action of this process, or "".
func scriptedAction() string {
	var name string
	for start := 1; ; start++ {
		name = os.Getenv("RINGO_RANK") + "." + strconv.Itoa(start)
		if isFirstProcess(name) {
			break
		}
	}

	for word := range strings.FieldsSeq(os.Getenv(scriptVariable)) {
		if action, found := strings.CutPrefix(word, name+"="); found {
			return action
		}
	}
	return ""
}

func trainAs(action string) error {
	if _, err := os.Stat("hold"); err == nil || action == "late" {
		awaitFiles("resume", 1)
	}
	if action == "doomed" {
		go func() {
			awaitFiles("proceed", 1)
			die()
		}()
	}

	ctx := context.Background()
	group := allreduce.Config{DumpDir: "none"}
	if action == "setting" {
		group.ReductionOrder = allreduce.RankOrder
	}
	job, err := ddp.Join(ctx, ddp.Config{Group: group})
	if err != nil {
		return err
	}
	if action == "abort" {
		job.Abort(errOtherProgram)
		log.Fatal(errOtherProgram)
	}
	defer job.Close()

	if action == "load" {
		<-time.After(15 * time.Second)
	}
	if action == "freeze" {
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	}

	count := []int64{0}
	tensors := ddp.Tensors{ddp.NewTensor("count", count)}
	if action == "shape" {
		tensors[0].Shape = []int{1, 1}
	}
	var state ddp.State = tensors
	if action == "stall" {
		state = stallingState{tensors}
	}
	if err := job.Resume(ctx, "checkpoints", state); err != nil {
		return err
	}
	if action == "crash" {
		die()
	}

	for done := false; !done || action == "doomed"; {
		isFirst := !adapter.Of(job).Started()
		if err := job.Next(ctx, state); err != nil {
			return err
		}
		if isFirst {
			fmt.Println("training from step", job.Step())
		}
		if count[0] != int64(job.Step()) {
			return fmt.Errorf("the count is %d at step %d", count[0], job.Step())
		}
		if action == "panic" {
			job.Abort(errOtherProgram)
			panic(errOtherProgram)
		}

		if done, err = countStep(ctx, job, count); err != nil {
			return err
		}
		if err := job.Checkpoint(ctx, state); err != nil {
			return err
		}
		if isFirst {
			fmt.Println("saved")
		}
		if action == "quit" {
			syscall.Exit(0) // without closing the job
		}
		if action == "die" {
			die()
		}
		if action == "pause" {
			awaitFiles("resume", 1)
		}
	}
	fmt.Println("finished with", job.Size(), "ranks")
	return nil
}

func die() {
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {}
}

// countStep takes a step, and reports whether all ranks have seen the file "proceed".
func countStep(ctx context.Context, job *ddp.Job, count []int64) (done bool, err error) {
	<-time.After(time.Millisecond) // computes
	seen := 0.0
	if _, err := os.Stat("proceed"); err == nil {
		seen = 1
	}

	mean, err := job.Mean(ctx, seen, 1)
	count[0]++
	job.EndStep()
	return mean == 1, err
}

// A stallingState holds up a joining rank in its first Next until the file "resume" exists.
type stallingState struct{ tensors ddp.Tensors }

func (s stallingState) Tensors() ([]ddp.Tensor, error) {
	fmt.Println("about to receive the state")
	awaitFiles("resume", 1)
	return s.tensors, nil
}
