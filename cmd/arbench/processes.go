package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// Grace periods before the remaining ranks are terminated.
const (
	reportGrace    = 5 * time.Second  // after a rank fails
	interruptGrace = 2 * time.Second  // after a signal
	summaryGrace   = 30 * time.Second // after a signal with -N 0; filling large buffers takes time
)

// runProcesses launches the ranks as local processes with args and returns the exit status.
func runProcesses(ctx context.Context, o *options, args []string) int {
	if err := o.checkOutputs(); err != nil { // before any rank starts
		return cli.Finish("arbench", err)
	}
	m, err := openJobStore()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	defer m.Close()
	var printer ranks.Printer
	reports, from := make([]rankReport, o.ranks), make([]*os.File, o.ranks)
	supervisor := ranks.Supervisor{Ranks: o.ranks, FailureGrace: reportGrace, SignalGrace: interruptGrace,
		Command: func(rank int) (cmd *exec.Cmd, err error) {
			cmd, from[rank], err = rankCommand(args, rank, m.environment(rank, o.ranks), &printer)
			return cmd, err
		},
		OnReaped: m.processExited,
		OnExit: func(o ranks.Outcome, _ bool) bool {
			reports[o.Rank] = readReport(from[o.Rank])
			from[o.Rank].Close()
			return !reports[o.Rank].Usage
		},
	}
	if o.cycles == 0 {
		supervisor.SignalGrace = summaryGrace
	}
	ended, err := supervisor.Run(ctx, ranks.Notify())
	_ = printer.Flush() // an error on standard error cannot be reported
	if err != nil {
		return cli.Finish("arbench", err)
	}
	j := jobResult{endless: o.cycles == 0, interrupted: func() bool { return ctx.Err() != nil }}
	for rank, o := range ended {
		j.outcomes = append(j.outcomes, outcome{o, reports[rank]})
	}
	j.print(os.Stderr)
	return j.status()
}

// rankCommand returns the command that runs this executable as a rank, and the read end of its
// report pipe. Only rank 0 inherits standard output.
func rankCommand(args []string, rank int, env []string, printer *ranks.Printer) (*exec.Cmd, *os.File, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	from, to, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(self, args...)
	cmd.Env = append(append(os.Environ(), env...), reportVariable+"=3")
	cmd.ExtraFiles = []*os.File{to}
	if rank == 0 {
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	} else {
		_, cmd.Stderr = printer.Rank(ranks.Destination{},
			ranks.Destination{To: os.Stderr, Label: fmt.Sprintf("[rank %d] ", rank)})
	}
	return cmd, from, nil
}

// reportVariable holds the file descriptor on which a rank launched by arbench reports its error.
// The parent merges the reports so that a single failure is printed once.
const reportVariable = "ARBENCH_REPORT_FD"

// rankReport is the status that a rank sends to its parent before it exits.
type rankReport struct {
	Error  string `json:"error"` // empty on success
	Usage  bool   `json:"usage"`
	During string `json:"during"` // name and sequence number of the failed collective
}

func newRankReport(err error) rankReport {
	if err == nil {
		return rankReport{}
	}
	r := rankReport{Error: strings.ReplaceAll(err.Error(), "\n", "; "), // errors.Join uses newlines
		Usage: cli.StatusOf(err) == cli.Usage}
	var rank *allreduce.RankError
	if errors.As(err, &rank) && rank.Op != "" {
		r.During = rank.Op + " #" + strconv.FormatUint(rank.Seq, 10)
	}
	return r
}

// sendReport writes r to the parent. Errors are ignored because they mean that the parent is gone.
func sendReport(r rankReport) {
	fd, err := strconv.Atoi(os.Getenv(reportVariable))
	if err != nil {
		return
	}
	f := os.NewFile(uintptr(fd), "report")
	_ = json.NewEncoder(f).Encode(r)
	_ = f.Close()
}

// readReport blocks until the rank sends its report or exits.
func readReport(from io.Reader) rankReport {
	var r rankReport
	_ = json.NewDecoder(from).Decode(&r) // a killed rank sends no report
	return r
}
