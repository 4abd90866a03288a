package flight

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// pingTimeout is both how long a rank must have been blocked before it pings its peer, and how long
	// the peer has to respond.
	pingTimeout = 500 * time.Millisecond
	// The replies to an inspection have about inspectionEntries operations in total, because the store
	// holds them all, but at least minEntries each.
	inspectionEntries, minEntries = 8192, 16
	// dumpTimeout limits how long a slow file system delays the abort. A dump that takes longer is lost if
	// the program exits on the error.
	dumpTimeout = time.Second
	// maxJobs is the number of jobs whose dumps are kept in the default directory.
	maxJobs = 20
)

// inspect returns the reply to "ringo status".
func (r *Recorder) inspect(ctx context.Context) []byte {
	record := r.Record(max(inspectionEntries/r.group.Size, minEntries))
	if w := record.Wait; w != nil && w.Peer != r.group.Rank && record.Blocked() > pingTimeout {
		ctx, cancel := context.WithTimeout(ctx, pingTimeout)
		defer cancel()
		switch err := r.cfg.Health.Ping(ctx, w.Peer); {
		case errors.Is(err, transport.ErrUnreachable):
			w.Ping = observe.Unreachable
		case errors.Is(err, context.DeadlineExceeded):
			w.Ping = observe.Unresponsive
		}
	}
	var b bytes.Buffer
	_ = observe.Write(&b, record) // cannot fail
	return b.Bytes()
}

// aborted runs before the operations are interrupted, so that the dump shows what they were waiting
// for, and so that it exists if the program exits on their error.
func (r *Recorder) aborted(cause error) {
	r.emit(context.Background(), observe.Event{Kind: observe.GroupAborted, Err: cause})
	if r.cfg.DumpDir == "" {
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.dump()
	}()
	select {
	case <-done:
	case <-time.After(dumpTimeout):
	}
}

// dumpName is the same in all generations, so that an elastic job uses bounded space. Subgroups all have
// one name, so their members tell them apart.
func (r *Recorder) dumpName() string {
	name := r.group.Name
	if gen := r.cfg.Generation; gen.IsSubgroup() {
		members := fnv.New32a()
		for _, m := range gen.Members {
			fmt.Fprintln(members, m.LaunchRank)
		}
		name += fmt.Sprintf("-%08x", members.Sum32())
	}
	return fmt.Sprintf("%s-rank%d", name, r.group.LaunchRank)
}

func (r *Recorder) dump() {
	record, dir, g := r.Record(trace.RingSize), r.cfg.DumpDir, r.group
	err := writeFile(dir, r.dumpName(), record)
	reporter := 0
	if record.Abort != nil && record.Abort.Rank == 0 {
		reporter = 1
	}
	switch {
	case g.Rank != reporter:
	case err != nil:
		r.cfg.Logger.Info("cannot dump the flight recorder; set RINGO_DUMP_DIR to a writable directory", "cause", err)
	default:
		r.cfg.Logger.Info("dumped the flight recorder; to read it, run: ringo status " + dir)
	}
	if dir == DefaultDumpDir(g.Job) {
		removeOldJobs(filepath.Dir(dir))
	}
}

func (r *Recorder) writeTrace() error {
	if r.cfg.TraceDir == "" {
		return nil
	}
	g := r.group
	if err := writeFile(r.cfg.TraceDir, fmt.Sprintf("%s-%s-rank%d", g.Name, g.ID, g.Rank), r.trace.Records()[0]); err != nil {
		return fmt.Errorf("write the trace to RINGO_TRACE_DIR: %w", err)
	}
	return nil
}

// writeFile writes record atomically to a file that only the user can read.
func writeFile(dir, name string, record *observe.Record) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, ".partial")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err := errors.Join(observe.Write(f, record), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), filepath.Join(dir, fileName(name)+observe.Extension))
}

// fileName reduces the end of s to letters, digits and hyphens.
func fileName(s string) string {
	const maxLen = 100
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return r
		}
		return '-'
	}, s[max(len(s)-maxLen, 0):])
}

// DefaultDumpDir returns the directory for the dumps of a job, or "" if the user has no cache directory.
func DefaultDumpDir(job string) string {
	cache, err := os.UserCacheDir()
	if err != nil {
		return ""
	}
	return filepath.Join(cache, "ringo", "dumps", cmp.Or(fileName(job), "job"))
}

// removeOldJobs keeps the maxJobs newest entries of dir. It ignores errors, because all ranks run it.
func removeOldJobs(dir string) {
	entries, _ := os.ReadDir(dir)
	var jobs []os.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			jobs = append(jobs, info)
		}
	}
	slices.SortFunc(jobs, func(a, b os.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, job := range jobs[min(len(jobs), maxJobs):] {
		_ = os.RemoveAll(filepath.Join(dir, job.Name()))
	}
}
