package versus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Results holds the samples and failures of a comparison.
type Results struct {
	description   string
	raw           bytes.Buffer
	samples       samples
	missing       []string
	ringoFailures int
}

// Failed returns the number of failed Ringo commands.
func (r *Results) Failed() int { return r.ringoFailures }

// Run runs all rounds of all jobs. Commands that fail, time out or produce wrong results are
// recorded and do not stop the comparison. If ctx is canceled, Run returns partial results together
// with the error.
func Run(ctx context.Context, c Config) (*Results, error) {
	r := &Results{description: c.Jobs[0].String()}
	r.samples.mean = c.Jobs[0].Throughput
	fmt.Fprintln(&r.raw, columns)
	err := r.runRounds(ctx, c)
	return r, errors.Join(err, r.samples.read(bytes.NewReader(r.raw.Bytes())))
}

// runRounds runs every command of every job once per round.
func (r *Results) runRounds(ctx context.Context, c Config) error {
	noted := map[string]bool{}
	for round := range c.Rounds {
		for _, j := range c.Jobs {
			cmds := c.Commands(j)
			for k := range cmds {
				cmd := cmds[position(k, round, len(cmds))]
				if cmd.Missing != "" {
					if !noted[cmd.Library] {
						noted[cmd.Library] = true
						r.missing = append(r.missing, cmd.Library+": "+cmd.Missing)
					}
					continue
				}
				if err := r.measure(ctx, c, j, round, k, cmd); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// converters translate other output formats to raw rows.
var converters = map[Format]func(in io.Reader, out io.Writer, template row) error{Arbench: convertArbench, NCCLTests: convertNCCL}

// position returns the index of the k-th of n commands to run in round. The order rotates every
// round and is reversed in odd rounds.
func position(k, round, n int) int {
	if round%2 == 1 {
		return (round%n - k + n) % n
	}
	return (k + round) % n
}

// measure runs one command and records its rows.
func (r *Results) measure(ctx context.Context, c Config, j Job, round, index int, cmd Command) error {
	start := time.Now()
	out, err := runWithTimeout(ctx, c.Limit, cmd)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	rows := out
	if convert := converters[cmd.Format]; convert != nil {
		var b bytes.Buffer
		convertErr := convert(bytes.NewReader(out), &b, row{Library: cmd.Library, Config: cmd.Config, Ranks: j.Ranks})
		rows, err = b.Bytes(), errors.Join(err, convertErr)
	}
	taken, parseErr := r.addRows(rows, j, round, index, cmd)
	note := fmt.Sprintf("round %d P=%d %-28s %5.1f s", round+1, j.Ranks, cmd, time.Since(start).Seconds())
	switch {
	case err != nil && cmd.Rows > 0 && taken == cmd.Rows:
		note += " failed after its last row: " + oneLine(err)
	case err != nil || parseErr != nil:
		reason := oneLine(errors.Join(err, parseErr))
		if cmd.Library == Subject {
			r.ringoFailures++
		}
		fmt.Fprintf(&r.raw, "%sround %d ranks %d %s: %s\n", failedMark, round+1, j.Ranks, cmd, reason)
		note += " FAILED: " + reason
	}
	c.Log(note)
	return nil
}

func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

// addRows records the rows that match j and cmd. It returns their count and an error for the first
// unexpected line.
func (r *Results) addRows(rows []byte, j Job, round, index int, cmd Command) (taken int, parseErr error) {
	for line := range strings.Lines(string(rows)) {
		full := fmt.Sprintf("%d,%d,%s", round, index, strings.TrimSpace(line))
		got, err := parse(full)
		switch {
		case err != nil || got.Ranks != j.Ranks || got.Library != cmd.Library:
			if parseErr == nil {
				parseErr = fmt.Errorf("unexpected output %.60q", line)
			}
		case got.Bytes == 0 || cmd.Format == NCCLTests && !slices.Contains(j.Sizes, int(got.Bytes)):
			// Skip sizes that were rounded down to zero or that only nccl-tests measured.
		default:
			fmt.Fprintln(&r.raw, full)
			taken++
		}
	}
	return taken, parseErr
}

// runWithTimeout runs c in its own process group and returns its standard output. It kills the
// group before returning.
func runWithTimeout(ctx context.Context, limit time.Duration, c Command) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if cmd.Process != nil {
		syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // kill leftover children
	}
	if ctx.Err() == context.DeadlineExceeded {
		return out.Bytes(), fmt.Errorf("timed out after %v", limit)
	}
	if err != nil {
		err = fmt.Errorf("%w: %.200s", err, bytes.TrimSpace(errs.Bytes()))
	}
	return out.Bytes(), err
}

// WriteCSV writes the raw rows, with failed commands as comment lines.
func (r *Results) WriteCSV(w io.Writer) error {
	_, err := w.Write(r.raw.Bytes())
	return err
}

// WriteMarkdown writes the comparison tables.
func (r *Results) WriteMarkdown(w io.Writer) error {
	for _, m := range r.missing {
		fmt.Fprintf(w, "not installed: %s\n", m)
	}
	return write(w, r.samples, Subject, r.description)
}

// Subject is the library that all others are compared with.
const Subject = "ringo"
