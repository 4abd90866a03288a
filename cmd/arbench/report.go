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

// reportVariable tells a rank that arbench started on which descriptor to
// report its error. The starting process prints all ranks' errors, so that what
// is one failure does not look like many.
const reportVariable = "ARBENCH_REPORT_FD"

// rankReport is a rank's last word.
type rankReport struct {
	Error  string `json:"error"` // empty when all went well
	Usage  bool   `json:"usage"`
	During string `json:"during"` // the collective that failed and what the rank did in it
}

func newRankReport(err error) rankReport {
	if err == nil {
		return rankReport{}
	}
	r := rankReport{Error: strings.ReplaceAll(err.Error(), "\n", "; "), // several errors were joined
		Usage: cli.StatusOf(err) == cli.Usage}
	var rank *allreduce.RankError
	if errors.As(err, &rank) && rank.Op != "" {
		r.During = rank.Op + " #" + strconv.FormatUint(rank.Seq, 10)
	}
	return r
}

// sendReport writes r to the process that started this one. If that cannot be
// done there is nobody left to tell.
func sendReport(r rankReport) {
	fd, err := strconv.Atoi(os.Getenv(reportVariable))
	if err != nil {
		return
	}
	f := os.NewFile(uintptr(fd), "report")
	_ = json.NewEncoder(f).Encode(r)
	_ = f.Close()
}

// readReport waits until the rank at the other end has reported or died.
func readReport(from io.Reader) rankReport {
	var r rankReport
	_ = json.NewDecoder(from).Decode(&r) // a rank that died leaves nothing
	return r
}
