package selflaunch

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

// reportVariable holds the file descriptor on which a child sends its report. The underscore keeps it
// apart from the library's settings, since Join warns about unknown names that start with RINGO_.
const reportVariable = "_RINGO_REPORT_FD"

// report is the status that a rank sends to its parent before it exits.
type report struct {
	Error  string `json:"error"`  // empty on success
	Usage  bool   `json:"usage"`  // the command line or environment is invalid
	During string `json:"during"` // name and sequence number of the failed collective
}

func newReport(err error) report {
	if err == nil {
		return report{}
	}

	r := report{
		Error: strings.ReplaceAll(err.Error(), "\n", "; "), // errors.Join uses newlines
		Usage: cli.StatusOf(err) == cli.Usage,
	}
	var failure *allreduce.RankError
	if errors.As(err, &failure) && failure.Op != "" {
		r.During = failure.Op + " #" + strconv.FormatUint(failure.Seq, 10)
	}
	return r
}

// sendReport writes r to the parent. Errors are ignored because they mean that the parent is gone.
func sendReport(r report) {
	fd, err := strconv.Atoi(os.Getenv(reportVariable))
	if err != nil {
		return
	}
	pipe := os.NewFile(uintptr(fd), "report")
	_ = json.NewEncoder(pipe).Encode(r)
	_ = pipe.Close()
}

// readReport blocks until the rank sends its report or exits.
func readReport(pipe io.Reader) report {
	var r report
	_ = json.NewDecoder(pipe).Decode(&r) // a killed rank sends no report
	return r
}
