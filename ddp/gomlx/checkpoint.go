package gomlx

import (
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"weak"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
)

// A Checkpoint saves GoMLX checkpoints in a directory that the ranks share. Like a checkpoint.Handler,
// a nil *Checkpoint is valid and does nothing.
//
// A checkpoint.Handler alone is not safe for this. It numbers its files with a counter of its own, so
// a process that takes over from another would delete its new checkpoints as the oldest. And if a
// process is killed while it saves, the directory no longer loads.
type Checkpoint struct {
	backend *Backend
	config  *checkpoint.Config // shared with handler
	handler *checkpoint.Handler
	keep    int

	replica *replica // the latest that has trained the handler's store
	due     bool     // SaveOnStepFn has been called since the latest save
}

// Checkpoint replaces config.Keep(keep).Done(): it loads the latest checkpoint in config's directory,
// if there is one. keep is the number of checkpoints to retain, or -1 for all. It takes ownership of
// config and does not communicate. All ranks must call it.
func (b *Backend) Checkpoint(config *checkpoint.Config, keep int) (*Checkpoint, error) {
	if keep < 1 && keep != -1 {
		return nil, invalidf("Checkpoint: keep is %d, want at least 1, or -1 for all", keep)
	}

	handler, err := config.Keep(-1).Done()
	if err != nil {
		return nil, fmt.Errorf("ddp/gomlx: load checkpoint: %w", err)
	}
	if handler.Dir() == "" {
		return nil, invalidf("Checkpoint: the configuration has no directory; call its Dir method")
	}

	c := &Checkpoint{backend: b, config: config, handler: handler, keep: keep}
	b.checkpoints[c.Dir()] = weak.Make(c)
	return c, nil
}

// Handler returns GoMLX's handler, for example for plots. Do not call its Save or SaveOnStepFn.
func (c *Checkpoint) Handler() *checkpoint.Handler {
	if c == nil {
		return nil
	}
	return c.handler
}

// Dir returns the directory of the checkpoints.
func (c *Checkpoint) Dir() string { return c.Handler().Dir() }

// Save writes a checkpoint, which becomes visible only when it is complete. All ranks must call it
// together, between steps or after [ddp.ErrStopped]. They first compare their variables, and return
// [ddp.ErrDiverged] if those differ. Then one rank writes, and another one if that one fails, so a nil
// error means that the checkpoint exists. See [ddp.Job.Save].
//
// On a joining rank, Save has no effect before the first step, since the others made that call earlier.
func (c *Checkpoint) Save() error {
	if c == nil {
		return nil
	}
	if b := c.backend; b.isJoining() {
		return b.state.err
	}

	c.due = false
	return c.backend.save([]*Checkpoint{c})
}

// SaveOnStepFn is a hook for a train.Loop that has the ranks save before the next step, or at the end of
// the run. One rank's call is enough, so unlike Save it suits train.PeriodicCallback, which may fire at
// different steps on different ranks. With accumulated gradients, the save waits for the next update.
func (c *Checkpoint) SaveOnStepFn(*train.Loop, []*tensors.Tensor) error {
	if c != nil {
		c.due = true
		c.backend.job.RequestSave()
	}
	return nil
}

// save compares the variables and writes the checkpoints.
func (b *Backend) save(list []*Checkpoint) error {
	// A rank that has joined since a store was last trained has no replica of it to compare.
	for _, c := range list {
		if r := c.replica; r != nil && r != b.state.replica && r.isCurrent() {
			if err := b.job.Check(b.ctx, r); err != nil {
				return err
			}
		}
	}

	var variables ddp.State = ddp.Tensors{}
	if b.state.replica != nil {
		variables = b.state.replica
	}
	err := b.job.Save(b.ctx, variables, func() error {
		for _, c := range list {
			if err := c.write(); err != nil {
				return fmt.Errorf("save checkpoint in %s: %w", c.Dir(), err)
			}
		}
		return nil
	})

	// Job.Save withdraws all requests, including those for other checkpoints.
	if b.checkpoints.dueDirs() != nil {
		b.job.RequestSave()
	}
	return err
}

// saveDue saves the checkpoints whose SaveOnStepFn any rank has called.
func (b *Backend) saveDue() error {
	const separator = "\x00"
	own := []byte(strings.Join(b.checkpoints.dueDirs(), separator))

	var dirs []string
	ownNote := note{purpose: forSaving, data: uint64(crc32.ChecksumIEEE(own)), flag: len(own) > 0}
	err := b.transact(ownNote, func(r round) error {
		dirs = nil
		for rank, n := range r.notes {
			isRepeated := slices.ContainsFunc(r.notes[:rank], func(earlier note) bool { return earlier.data == n.data })
			if !n.flag || isRepeated {
				continue
			}

			received, err := r.broadcast(own, rank)
			if err != nil {
				return err
			}
			dirs = append(dirs, strings.Split(string(received), separator)...)
		}
		return nil
	})
	if err != nil || dirs == nil && !b.job.SaveRequested() {
		return err
	}

	var due []*Checkpoint
	for _, c := range b.checkpoints.live() {
		c.due = false
		if slices.Contains(dirs, c.Dir()) {
			due = append(due, c)
		}
	}
	return b.save(due)
}

// checkpoints holds the latest result of Backend.Checkpoint for each directory, while the program uses it.
type checkpoints map[string]weak.Pointer[Checkpoint]

// live returns the checkpoints in the order of their directories.
func (cs checkpoints) live() (live []*Checkpoint) {
	for _, dir := range slices.Sorted(maps.Keys(cs)) {
		if c := cs[dir].Value(); c != nil {
			live = append(live, c)
		}
	}
	return live
}

func (cs checkpoints) dueDirs() (dirs []string) {
	for _, c := range cs.live() {
		if c.due {
			dirs = append(dirs, c.Dir())
		}
	}
	return dirs
}

// attach tells the checkpoint of r's store, if it has one, about r.
func (cs checkpoints) attach(r *replica) {
	for _, c := range cs.live() {
		if r.trainer.Store().Loader() == c.handler {
			c.replica = r
		}
	}
}

// write adds a checkpoint to the directory, and deletes the oldest ones.
func (c *Checkpoint) write() error {
	dir := c.Dir()
	existing, err := c.handler.ListCheckpoints()
	if err != nil {
		return err
	}

	staging, err := os.MkdirTemp(dir, "incomplete-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging)

	staged, err := c.saveIn(staging)
	if err != nil {
		return err
	}

	// GoMLX lists checkpoints by their JSON files, so those are added last and removed first.
	name := renumber(staged, existing)
	for _, suffix := range []string{checkpoint.BinDataSuffix, checkpoint.JsonNameSuffix} {
		if err := syncAndRename(filepath.Join(staging, staged+suffix), filepath.Join(dir, name+suffix)); err != nil {
			return err
		}
	}

	for c.keep > 0 && len(existing) >= c.keep {
		oldest := filepath.Join(dir, existing[0])
		if err := os.RemoveAll(oldest + checkpoint.JsonNameSuffix); err != nil {
			return err
		}
		if err := os.RemoveAll(oldest + checkpoint.BinDataSuffix); err != nil {
			return err
		}
		existing = existing[1:]
	}
	return nil
}

// saveIn writes a checkpoint to an empty directory and returns its name.
func (c *Checkpoint) saveIn(dir string) (string, error) {
	defer c.config.Dir(c.handler.Dir())
	c.config.Dir(dir)

	if err := c.handler.Save(); err != nil {
		return "", err
	}

	names, err := c.handler.ListCheckpoints()
	if err != nil {
		return "", err
	}
	if len(names) != 1 {
		return "", fmt.Errorf("found %d checkpoints in %s, want 1", len(names), dir)
	}
	return names[0], nil
}

// renumber returns name with a sequence number above those of the existing checkpoints.
func renumber(name string, existing []string) string {
	const format = "checkpoint-n%07d-%s"
	parse := func(name string) (number int, rest string) {
		_, _ = fmt.Sscanf(name, format, &number, &rest) // other names count as number 0
		return number, rest
	}

	next := 0
	for _, other := range existing {
		number, _ := parse(other)
		next = max(next, number+1)
	}

	_, rest := parse(name)
	return fmt.Sprintf(format, next, rest)
}

func syncAndRename(from, to string) error {
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(from, to)
}
