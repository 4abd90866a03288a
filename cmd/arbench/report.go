package main

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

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
