package gomlx

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"weak"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"

	"github.com/ringo-ccl/ringo/allreduce"
)

// A handler is a checkpoint.Handler that any rank can save with.
//
// Handler.Save alone is not safe for this. It numbers its files with a counter of its own, so a process
// that takes over from another would delete its new checkpoints as the oldest. And if a process is killed
// while it saves, the directory no longer loads.
type handler struct {
	*checkpoint.Handler

	// GoMLX exports none of these; see docs/adr/training.md.
	config   *checkpoint.Config
	keep     int // the number of checkpoints to retain, or negative for all
	count    int // increases with each call of Handler.Save
	store    *model.Store
	previous model.Loader // of the store, before the handler was attached to it
}

// inspect reads the settings of a handler of the program.
func inspect(from *checkpoint.Handler) (handler, error) {
	h, _ := readHandler(from) // Join has checked the fields
	if h.config == nil {
		return h, unsupportedf("the checkpoint.Handler has no settings; create it with checkpoint.Build")
	}
	return h, nil
}

// readHandler reports whether this version of GoMLX has the fields that it reads. That does not depend on from.
func readHandler(from *checkpoint.Handler) (h handler, known bool) {
	h.Handler = from
	known = readField(from, "config", &h.config) &&
		readField(from, "checkpointsCount", &h.count) &&
		readField(from, "store", &h.store) &&
		readField(from, "prevStoreLoader", &h.previous) &&
		readField(cmp.Or(h.config, new(checkpoint.Config)), "keep", &h.keep)
	return h, known
}

// readField copies a field of the struct that pointer refers to. It reports whether there is a field with
// that name and the type T.
func readField[T any](pointer any, name string, to *T) bool {
	field := pointerTo[T](fieldOf(reflect.ValueOf(pointer), name))
	if field == nil {
		return false
	}

	*to = *field
	return true
}

// handlersOf returns the handlers that are attached to a store, the latest first.
func handlersOf(store *model.Store) (list []handler) {
	loader := store.Loader()
	for {
		attached, ok := loader.(*checkpoint.Handler)
		if !ok {
			return list
		}

		h, _ := readHandler(attached) // Join has checked the fields
		list = append(list, h)
		loader = h.previous
	}
}

// saveCounts holds the counts that handlers had at some time.
type saveCounts map[weak.Pointer[checkpoint.Handler]]int

// record replaces the counts with those of the given handlers.
func (c *saveCounts) record(handlers []handler) {
	*c = saveCounts{}
	for _, h := range handlers {
		(*c)[weak.Make(h.Handler)] = h.count
	}
}

// hasChanged reports whether h's count differs from the recorded one. It is false if none was recorded.
func (c saveCounts) hasChanged(h handler) bool {
	count, found := c[weak.Make(h.Handler)]
	return found && count != h.count
}

// write adds a checkpoint with the given fencing number to the directory.
func (h handler) write(fence uint64) (*addition, error) {
	// Finalize detaches all handlers. GoMLX would panic.
	if h.store.Loader() == nil {
		return nil, invalidf("the store has been finalized; call Backend.Save before that")
	}

	dir := h.Dir()
	staging, err := os.MkdirTemp(dir, "incomplete-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(staging)

	staged, err := h.saveIn(staging)
	if err != nil {
		return nil, err
	}

	// If a newer group saves after this check, it does not matter: the name below sorts before that group's,
	// and only checkpoints from this list are deleted.
	existing, err := h.ListCheckpoints()
	if err != nil {
		return nil, err
	}
	if err := checkFence(existing, fence); err != nil {
		return nil, err
	}

	renumbered, err := renumber(staged, existing)
	if err != nil {
		return nil, err
	}

	// GoMLX lists checkpoints by their JSON files, so those are added last and removed first.
	name := fmt.Sprint(renumbered, fenceLabel, fence)
	for _, suffix := range []string{checkpoint.BinDataSuffix, checkpoint.JsonNameSuffix} {
		if err := syncAndRename(filepath.Join(staging, staged+suffix), filepath.Join(dir, name+suffix)); err != nil {
			return nil, err
		}
	}

	return &addition{handler: h, name: name, earlier: existing}, nil
}

// An addition is a checkpoint that has been written, and has not displaced any yet.
type addition struct {
	handler
	name    string
	earlier []string
}

// deleteOldest deletes as many of the earlier checkpoints as now exceed a.keep.
func (a *addition) deleteOldest() error {
	for a.keep > 0 && len(a.earlier)+1 > a.keep {
		if err := a.remove(a.earlier[0]); err != nil {
			return err
		}
		a.earlier = a.earlier[1:]
	}
	return nil
}

// remove deletes a checkpoint.
func (h handler) remove(name string) error {
	path := filepath.Join(h.Dir(), name)
	if err := os.RemoveAll(path + checkpoint.JsonNameSuffix); err != nil {
		return err
	}
	return os.RemoveAll(path + checkpoint.BinDataSuffix)
}

// fenceLabel precedes the fencing number at the end of a checkpoint's name.
const fenceLabel = "-fence-"

// checkFence returns an error if one of the checkpoints comes from a later group than that with the given number.
func checkFence(checkpoints []string, own uint64) error {
	for _, name := range checkpoints {
		_, text, _ := strings.Cut(name, fenceLabel)
		if fence, err := strconv.ParseUint(text, 10, 64); err == nil && fence > own {
			return errorf(allreduce.ErrEvicted, "a later group or run has written %s, and this one has the fencing number %d; "+
				"stop the older copy of the job or, if a clock was ahead, remove %q from the names of those files",
				name, own, fenceLabel+text)
		}
	}
	return nil
}

// saveIn writes a checkpoint to an empty directory and returns its name.
func (h handler) saveIn(dir string) (string, error) {
	// This redirects the program's own handler, which shares the configuration.
	original := h.Dir()
	h.config.Dir(dir)
	defer h.config.Dir(original)

	h.dropSupersededValues()
	if err := h.Save(); err != nil {
		return "", err
	}

	names, err := h.ListCheckpoints()
	if err != nil {
		return "", err
	}
	if len(names) != 1 {
		return "", fmt.Errorf("found %d checkpoints in %s, want 1", len(names), dir)
	}
	return names[0], nil
}

// dropSupersededValues deletes h's loaded values of variables that the store already has, for example from
// another handler. Handler.Save would write both values, and loading would pick the old one.
func (h handler) dropSupersededValues() {
	variables := variablesByPath(h.store)
	maps.DeleteFunc(h.LoadedVariables(), func(key string, _ *tensors.Tensor) bool { return variables[pathOfKey(key)] != nil })
}

// pathOfKey returns the path of the variable that has the given key in a checkpoint.
func pathOfKey(key string) string {
	_, relative, _ := strings.Cut(key, model.RootScopePath) // after a private prefix
	return model.RootScopePath + relative
}

// renumber returns name with a sequence number above those of the existing checkpoints.
func renumber(name string, existing []string) (string, error) {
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
	if rest == "" {
		return "", changedError("the names of checkpoint files")
	}
	return fmt.Sprintf(format, next, rest), nil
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
