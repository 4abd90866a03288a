package flight

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

const (
	// pingTimeout applies when "ringo status" inspects a blocked rank. The rank pings the peer that it is waiting
	// for if it has been blocked for longer than this, and gives the peer the same time to respond.
	pingTimeout = 500 * time.Millisecond
	// The store holds the replies of all ranks to "ringo status", so their total size is limited. Each rank
	// reports its share of inspectionEntries operations, but at least minEntries.
	inspectionEntries = 8192
	minEntries        = 16
	// dumpTimeout limits how long a slow file system delays the abort. A dump that takes longer is lost if
	// the program exits on the error.
	dumpTimeout = time.Second
	// traceTimeout is the same limit for traces, which can have tens of megabytes.
	traceTimeout = 5 * time.Second
	// maxJobs is the number of jobs whose dumps are kept in the default directory.
	maxJobs = 20
	// maxSubgroupDumps is the number of aborted subgroups whose dumps a process keeps.
	maxSubgroupDumps = 64
)

// inspect returns the reply to "ringo status".
func (r *Recorder) inspect(ctx context.Context, detailed bool) []byte {
	if detailed {
		return r.encodeSample()
	}

	record := r.Record(max(inspectionEntries/r.cfg.Group.Size, minEntries))
	waitsForPeer := record.Wait != nil && record.Wait.Peer != r.cfg.Group.Rank // its own rank stands for the GPU
	if waitsForPeer && record.Blocked() > pingTimeout {
		r.pingAwaited(ctx, record.Wait)
	}

	var b bytes.Buffer
	_ = observe.Write(&b, record) // cannot fail
	return b.Bytes()
}

// pingAwaited sets w.Ping if the awaited peer does not answer. That tells a frozen process or a broken
// network from a peer that is merely late.
func (r *Recorder) pingAwaited(ctx context.Context, w *observe.Wait) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	err := r.cfg.Ping(ctx, w.Peer)
	switch {
	case errors.Is(err, extension.ErrUnreachable):
		w.Ping = observe.Unreachable
	case errors.Is(err, context.DeadlineExceeded):
		w.Ping = observe.Unresponsive
	}
}

// aborted saves the dump and the traces of an aborted group. It runs before the operations are interrupted. The
// dump thus shows what they were waiting for, and is already on disk if the program exits on their error.
func (r *Recorder) aborted(cause error) {
	r.cfg.Log.Aborted(cause)
	if r.cfg.DumpDir != "" {
		runWithin(dumpTimeout, r.dump)
	}
	if r.cfg.TraceDir != "" {
		runWithin(traceTimeout, r.saveAllTraces)
	}
}

// runWithin runs f, and leaves it running in the background after timeout.
func runWithin(timeout time.Duration, f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()

	select {
	case <-done:
	case <-time.After(timeout):
	}
}

// DumpNames names the dumps of all groups that derive from one call of Join. It is safe for concurrent use.
type DumpNames struct {
	Root      string // the name of the group that Join returned
	Prefix    string // precedes all names
	subgroups atomic.Uint64
}

// next returns the file name for the dump of g. Names are reused, to bound the number of files in a job that
// keeps forming groups. All generations of the root group have the same name, and subgroups rotate through
// maxSubgroupDumps names.
func (n *DumpNames) next(g *observe.Group) string {
	if !g.Subgroup {
		return fmt.Sprintf("%s%s-rank%d", n.Prefix, g.Name, g.LaunchRank)
	}
	earlier := n.subgroups.Add(1) - 1
	return fmt.Sprintf("%s%s-sub%d-rank%d", n.Prefix, n.Root, earlier%maxSubgroupDumps, g.LaunchRank)
}

// dump writes the record of an aborted group to DumpDir.
func (r *Recorder) dump() {
	dir := r.cfg.DumpDir
	record := r.Record(record.RingSize)
	record.Sample = r.abortSample() // only the user can read the file
	err := writeFile(dir, r.cfg.DumpNames.next(&r.cfg.Group), record)

	if r.cfg.Group.Rank == reporterOf(record) {
		if err != nil {
			r.cfg.Logger.Info("cannot dump the flight recorder; set RINGO_DUMP_DIR to a writable directory", "cause", err)
		} else {
			r.cfg.Logger.Info("dumped the flight recorder; to read it, run: ringo status " + dir)
		}
	}

	// A directory that the user has chosen is never cleaned up.
	if dir == DefaultDumpDir(r.cfg.Group.Job) {
		removeOldJobs(filepath.Dir(dir))
	}
}

// reporterOf returns the one rank that logs the dump. That is rank 0, unless it is the rank that failed
// and there is another.
func reporterOf(record *observe.Record) int {
	if record.Abort != nil && record.Abort.Rank == 0 && record.Group.Size > 1 {
		return 1
	}
	return 0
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
	defer os.Remove(f.Name()) // has no effect after the rename

	writeErr := observe.Write(f, record)
	closeErr := f.Close()
	if err := errors.Join(writeErr, closeErr); err != nil {
		return err
	}
	return os.Rename(f.Name(), filepath.Join(dir, fileName(name)+observe.Extension))
}

// fileName turns s into a safe file name. It keeps the last 100 bytes, and replaces every character other than
// a letter or a digit with a hyphen.
func fileName(s string) string {
	const maxLen = 100
	if len(s) > maxLen {
		s = s[len(s)-maxLen:]
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return r
		}
		return '-'
	}, s)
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
	if len(jobs) <= maxJobs {
		return
	}

	newestFirst := func(a, b os.FileInfo) int { return b.ModTime().Compare(a.ModTime()) }
	slices.SortFunc(jobs, newestFirst)
	for _, job := range jobs[maxJobs:] {
		_ = os.RemoveAll(filepath.Join(dir, job.Name()))
	}
}
