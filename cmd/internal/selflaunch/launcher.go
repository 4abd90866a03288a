package selflaunch

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// Launcher describes the launcher that started this process, if any.
type Launcher struct {
	Found bool // this process is one rank of a job
	Self  bool // the launcher is Job.Run in the parent process
	Rank  int  // with RINGO_RANK=auto, it is negative until AwaitRank has returned
	Ranks int
}

// Detect finds the launcher from the environment.
func Detect() (Launcher, error) {
	launch, found, err := launcher.FromEnv(env.Get)
	if err != nil {
		return Launcher{}, cli.Usagef("%w", err)
	}
	return Launcher{Found: found, Self: IsChild(), Rank: launch.Rank, Ranks: launch.WorldSize}, nil
}

// IsChild reports whether Job.Run started this process.
func IsChild() bool { return os.Getenv(reportVariable) != "" }

// Announces reports whether this is the one process of the job that prints notes about the command
// line: the parent of a Job, or rank 0 under an external launcher.
func (l Launcher) Announces() bool { return !l.Self && l.Rank == 0 }

// WarnIgnoredRanks prints, once per job, that the launcher overrides the flag "-np np".
func (l Launcher) WarnIgnoredRanks(program string, np int) {
	if l.Announces() {
		fmt.Fprintf(os.Stderr, "%s: -np %d has no effect under a launcher (world size is %d)\n", program, np, l.Ranks)
	}
}

// RunRank calls work and returns the exit status of this process. It sends an error to the parent if
// that is the launcher, and otherwise prints it after the name of the program.
func (l Launcher) RunRank(program string, work func() error) int {
	if !l.Self {
		return cli.Finish(program, work())
	}

	// The ranks run in background process groups, but write to the terminal.
	signal.Ignore(syscall.SIGTTOU)
	err := work()
	sendReport(newReport(err))
	return cli.StatusOf(err)
}
