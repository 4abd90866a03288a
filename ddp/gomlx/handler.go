package gomlx

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/support/sets"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// A handler is a checkpoint.Handler that any rank can save with.
//
// Handler.Save is not safe for this. Each handler numbers its files with its own counter. If one rank took over
// saving from another, its counter would be behind, and it would delete its new checkpoints as if they were the
// oldest. Also, if a process is killed in Handler.Save, GoMLX can no longer load the directory.
type handler struct {
	*checkpoint.Handler

	// GoMLX exports none of these, so readHandler reads them by reflection. A checkpoint type of the
	// adapter's own would avoid that, but every program would have to change more lines.
	store    *model.Store
	previous model.Loader // the store's loader before this handler was attached
	count    int          // 0 if the directory was empty; increases with each call of Handler.Save
	config   *checkpoint.Config

	// These are from config.
	keep           int  // the number of checkpoints to retain, or negative for all
	loadsOnly      bool // it comes from checkpoint.Load
	format         checkpoint.BinFormat
	includesParams bool
	excludedParams sets.Set[string] // the hyperparameters that are not loaded
	excluded       sets.Set[*model.Variable]
}

// inspect reads the settings of a handler of the program.
func inspect(from *checkpoint.Handler) (handler, error) {
	h, _ := readHandler(from) // Join has checked the fields
	if h.config == nil {
		return h, unsupportedf("the checkpoint.Handler has no settings; create it with checkpoint.Build")
	}
	return h, nil
}

// readHandler copies the unexported fields of from. known reports whether this version of GoMLX has all of
// those fields, which is the same for every handler.
func readHandler(from *checkpoint.Handler) (h handler, known bool) {
	h.Handler = from
	known = readField(from, "config", &h.config) &&
		readField(from, "checkpointsCount", &h.count) &&
		readField(from, "store", &h.store) &&
		readField(from, "prevStoreLoader", &h.previous)

	config := cmp.Or(h.config, new(checkpoint.Config))
	known = known &&
		readField(config, "keep", &h.keep) &&
		readField(config, "mustLoad", &h.loadsOnly) &&
		readField(config, "binFormat", &h.format) &&
		readField(config, "includeParams", &h.includesParams) &&
		readField(config, "paramsToExclude", &h.excludedParams) &&
		readField(config, "varsToExclude", &h.excluded)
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

// dropLoadedValues frees the values that h has read, and that no variable has taken.
func (h handler) dropLoadedValues() {
	for _, value := range h.LoadedVariables() {
		_ = value.FinalizeAll() // at worst, the garbage collector frees it
	}
	clear(h.LoadedVariables())
}

// pathOfKey returns the path of the variable that has the given key in a checkpoint.
func pathOfKey(key string) string {
	_, relative, _ := strings.Cut(key, model.RootScopePath) // after a private prefix
	return model.RootScopePath + relative
}

// In a checkpoint with the state, the variables of the first store have their usual paths, so that plain
// GoMLX can load them. The rest of the state is in variables below ownPath, which plain GoMLX loads only if a
// program asks for them. Hyperparameters would not do, because a handler can be configured to omit them.
const manifestPath = ownPath + "state"

// A manifest is the variable at manifestPath. It is encoded with encoding/gob.
type manifest struct {
	Header    []byte
	Variables []manifestEntry
}

// A manifestEntry holds what GoMLX's format omits about a variable.
type manifestEntry struct {
	Name, Type      string
	Local, Excluded bool
}

// resumedParam is a hyperparameter that Resume sets in the first store. The adapter omits it from its own
// checkpoints, but Handler.Save writes it. readState can thus recognize a checkpoint that the program has
// written directly, and that lacks the state.
const resumedParam = ownPath + "resumed"

// contents is what a checkpoint holds besides hyperparameters.
type contents struct {
	variables variables
	header    []byte // nil unless the variables are those of the state
	label     string // see labelOf
}

// storeOf returns a temporary store with all that a checkpoint of h contains.
func (h handler) storeOf(c contents) (*model.Store, error) {
	store := model.NewStore()
	for path, value := range h.store.IterParams() {
		if h.includesParams && path != resumedParam {
			store.SetParam(path, value)
		}
	}

	m := manifest{Header: c.header}
	for _, v := range c.variables {
		entry := manifestEntry{Name: v.name, Type: v.typeName(), Local: v.local, Excluded: h.excluded.Has(v.Variable)}
		m.Variables = append(m.Variables, entry)
		if entry.Excluded {
			continue
		}

		value, err := v.Value()
		if err == nil {
			err = addVariable(store, v.name, value)
		}
		if err != nil {
			return nil, err
		}
	}
	if c.header == nil {
		return store, nil
	}

	encoded, err := encode(m)
	if err != nil {
		return nil, err
	}
	return store, addVariable(store, manifestPath, tensors.FromFlatDataAndDimensions(encoded, len(encoded)))
}

// readState returns the state in the checkpoint with the given name, and puts its variables into the
// inbox. It returns nil if the checkpoint has no state.
func (h handler) readState(name string, in inbox) ([]ddp.Tensor, error) {
	if !isOwn(name) {
		if _, marked := h.store.GetParam(resumedParam); marked || h.store.GetVariable(manifestPath) != nil {
			return nil, errors.New("it lacks the state, because it was not written by Backend.Save or has been renamed")
		}
		return nil, nil
	}
	if err := h.verify(name); err != nil {
		return nil, err
	}

	// Read the files again instead of using the program's store, in which other handlers may have replaced some
	// variables.
	store, err := h.read(name)
	if err != nil {
		return nil, err
	}

	encoded, err := valueOf(store, manifestPath)
	if err != nil || encoded == nil {
		return nil, err
	}
	var m manifest
	if err := decode(encoded, &m); err != nil {
		return nil, err
	}

	h.dropLoadedValues()
	return h.tensorsOf(m, store, in)
}

// read loads the named checkpoint into a temporary store. It passes the contents of the files to GoMLX, because
// GoMLX would read only the latest checkpoint of a directory.
func (h handler) read(name string) (*model.Store, error) {
	path := filepath.Join(h.Dir(), name)
	index, err := os.ReadFile(path + checkpoint.JsonNameSuffix)
	if err != nil {
		return nil, err
	}
	data, err := os.ReadFile(path + checkpoint.BinDataSuffix)
	if err != nil {
		return nil, err
	}

	store := model.NewStore()
	_, err = checkpoint.Build(store).FromEmbed(string(index), data).Done()
	return store, err
}

// tensorsOf implements readState for a store that has loaded the checkpoint.
func (h handler) tensorsOf(m manifest, store *model.Store, in inbox) ([]ddp.Tensor, error) {
	list := []ddp.Tensor{headerTensor(m.Header)}
	for _, entry := range m.Variables {
		t := ddp.Tensor{Name: entry.Name, Type: entry.Type, Local: entry.Local}
		if !entry.Excluded {
			data, err := in.move(store, entry.Name)
			if err != nil {
				return nil, err
			}
			t.Data = data
		}
		list = append(list, t)
	}
	return list, nil
}

// excludesParam reports whether h leaves the hyperparameter at path as the program has set it.
func (h handler) excludesParam(path string) bool {
	_, key := model.SplitPath(path)
	return !h.includesParams || h.excludedParams.Has(key) || h.excludedParams.Has(path)
}

// The adapter appends a checksum of both files and the job's fencing number (see adapter.Control.Fence) to GoMLX's name
// of a checkpoint. The names of its temporary directories also end with the fencing number.
const (
	checksumLabel = "-crc-"
	fenceLabel    = "-fence-"
	stagingPrefix = "incomplete-"
)

var (
	checksumPattern = regexp.MustCompile(checksumLabel + `([0-9a-f]{8})`)
	fencePattern    = regexp.MustCompile(fenceLabel + `([0-9]+)`)
)

// isOwn reports whether the adapter has written the checkpoint with the given name.
func isOwn(name string) bool { return checksumPattern.MatchString(name) }

// A label in the name of a checkpoint means that a program may be unable to resume from it:
//
//   - An unresumable checkpoint has an obstacle, and Resume fails if it would load one; see position.obstacle.
//   - Resume skips an inexact checkpoint, and loads an earlier one; see position.isExact.
const (
	unresumableLabel = "-unresumable"
	inexactLabel     = "-inexact"
)

func labelOf(name string) string {
	for _, label := range []string{unresumableLabel, inexactLabel} {
		if strings.Contains(name, label) {
			return label
		}
	}
	return ""
}

// fenceOf returns the fencing number in a name, or 0.
func fenceOf(name string) (fence uint64) {
	if match := fencePattern.FindStringSubmatch(name); match != nil {
		fence, _ = strconv.ParseUint(match[1], 10, 64) // the largest value if it is out of range
	}
	return fence
}

// suffixes holds the endings of a checkpoint's two files, in the order in which they are added. GoMLX finds
// checkpoints by their JSON files, so adding that file last and removing it first hides an incomplete
// checkpoint.
var suffixes = []string{checkpoint.BinDataSuffix, checkpoint.JsonNameSuffix}

// latest returns the name of the latest checkpoint, or "".
func (h handler) latest() (string, error) {
	names, err := h.ListCheckpoints()
	if len(names) == 0 {
		return "", err
	}
	return names[len(names)-1], nil
}

// verify compares the files of a checkpoint with the checksum in its name.
func (h handler) verify(name string) error {
	got, err := checksumFiles(filepath.Join(h.Dir(), name))
	if err != nil {
		return err
	}
	if want := checksumPattern.FindStringSubmatch(name)[1]; got != want {
		return fmt.Errorf("it is damaged: its checksum is %s, want %s", got, want)
	}
	return nil
}

// checksumFiles returns the checksum of the checkpoint at path, as it appears in names.
func checksumFiles(path string) (string, error) {
	sum := crc32.NewIEEE()
	for _, suffix := range suffixes {
		f, err := os.Open(path + suffix)
		if err != nil {
			return "", err
		}

		_, err = io.Copy(sum, f)
		if err := errors.Join(err, f.Close()); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%08x", sum.Sum32()), nil
}

// write adds a checkpoint of job to the directory, and then deletes the oldest ones.
func (h handler) write(c contents, job *ddp.Job) error {
	dir := h.Dir()
	fence := adapter.Of(job).Fence()
	if err := h.makeRoom(job); err != nil {
		return err
	}

	staging, err := os.MkdirTemp(dir, fmt.Sprint(stagingPrefix, "*", fenceLabel, fence))
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging)

	staged, err := h.saveIn(staging, c)
	if err != nil {
		return err
	}
	checksum, err := checksumFiles(filepath.Join(staging, staged))
	if err != nil {
		return err
	}

	// This rank may have been evicted without knowing it, and the remaining ranks may save after this check. That
	// does no harm. The name that is chosen below sorts before the name of their checkpoint, and this rank deletes
	// only checkpoints that are in this list.
	existing, err := h.claim(job)
	if err != nil {
		return err
	}

	renumbered, err := renumber(staged, existing)
	if err != nil {
		return err
	}

	name := fmt.Sprint(renumbered, c.label, checksumLabel, checksum, fenceLabel, fence)
	if err := publish(filepath.Join(staging, staged), filepath.Join(dir, name)); err != nil {
		return err
	}
	return h.remove(h.displaced(existing, c.label))
}

// claim returns the names of the directory's checkpoints, unless another job has taken it over.
func (h handler) claim(job *ddp.Job) ([]string, error) {
	existing, err := h.ListCheckpoints()
	if err != nil {
		return nil, err
	}
	return existing, adapter.Of(job).Claim(h.Dir(), highestFence(existing))
}

// makeRoom deletes all that a killed writer would have deleted, since the coming checkpoint may need its room.
func (h handler) makeRoom(job *ddp.Job) error {
	h.deleteLeftovers(adapter.Of(job).Fence()) // first, because even claim needs room

	existing, err := h.claim(job)
	if err != nil || len(existing) == 0 {
		return err
	}

	earlier, latest := existing[:len(existing)-1], existing[len(existing)-1]
	if !isOwn(latest) {
		return nil
	}
	return h.remove(h.displaced(earlier, labelOf(latest)))
}

// displaced returns those of the earlier checkpoints that a new one with the given label replaces.
//
// Keep applies to each label separately, so that a checkpoint with a label never deletes one from which the program
// can certainly resume. A new checkpoint without a label also deletes all checkpoints that have one.
func (h handler) displaced(earlier []string, label string) []string {
	alike := slices.DeleteFunc(slices.Clone(earlier), func(name string) bool { return labelOf(name) != label })
	oldest := alike[:h.excess(len(alike))]
	if label != "" || h.keep < 0 {
		return oldest
	}

	labeled := slices.DeleteFunc(slices.Clone(earlier), func(name string) bool { return labelOf(name) == "" })
	return append(oldest, labeled...)
}

// saveIn writes a checkpoint to an empty directory and returns its name.
func (h handler) saveIn(dir string, c contents) (string, error) {
	store, err := h.storeOf(c)
	if err != nil {
		return "", err
	}
	writer, err := checkpoint.Build(store).Dir(dir).WithCompression(h.format).Done()
	if err != nil {
		return "", err
	}
	if err := writer.Save(); err != nil {
		return "", err
	}

	names, err := writer.ListCheckpoints()
	if err != nil {
		return "", err
	}
	if len(names) != 1 {
		return "", fmt.Errorf("found %d checkpoints in %s, want 1", len(names), dir)
	}
	return names[0], nil
}

// highestFence returns the highest fencing number in the names of checkpoints, or 0.
func highestFence(checkpoints []string) (highest uint64) {
	for _, name := range checkpoints {
		highest = max(highest, fenceOf(name))
	}
	return highest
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

// publish moves the files of a checkpoint, and returns once they would survive a loss of power.
func publish(from, to string) error {
	for _, suffix := range suffixes {
		if err := syncPath(from + suffix); err != nil {
			return err
		}
		if err := os.Rename(from+suffix, to+suffix); err != nil {
			return err
		}
	}

	_ = syncPath(filepath.Dir(to)) // some file systems cannot sync a directory
	return nil
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// excess returns how many of n earlier checkpoints exceed h.keep once there is a new one.
func (h handler) excess(n int) int {
	if h.keep < 0 {
		return 0
	}
	return max(n+1-h.keep, 0)
}

func (h handler) remove(names []string) error {
	for _, name := range names {
		for _, suffix := range slices.Backward(suffixes) {
			if err := os.RemoveAll(filepath.Join(h.Dir(), name+suffix)); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteLeftovers deletes what killed writers have left behind: temporary directories, and data files without a
// JSON file. It deletes only those with a lower fencing number than fence.
//
// The writer may instead be an evicted rank that is just publishing its checkpoint. Its directory therefore goes
// first, so that it cannot add a JSON file after its data file has been deleted.
func (h handler) deleteLeftovers(fence uint64) {
	h.deleteEarlier(fence, func(name string) bool { return strings.HasPrefix(name, stagingPrefix) })
	h.deleteEarlier(fence, h.isOrphan)
}

// deleteEarlier deletes the selected entries of the directory whose fencing number is lower than fence. It ignores
// errors: an entry that remains matters only if a write lacks room, and that write reports it.
func (h handler) deleteEarlier(fence uint64, selected func(name string) bool) {
	entries, _ := os.ReadDir(h.Dir())
	for _, entry := range entries {
		name := entry.Name()
		if own := fenceOf(name); own > 0 && own < fence && selected(name) {
			_ = os.RemoveAll(filepath.Join(h.Dir(), name))
		}
	}
}

// isOrphan reports whether name is a data file without a JSON file.
func (h handler) isOrphan(name string) bool {
	base, isData := strings.CutSuffix(name, checkpoint.BinDataSuffix)
	if !isData {
		return false
	}

	_, err := os.Stat(filepath.Join(h.Dir(), base+checkpoint.JsonNameSuffix))
	return errors.Is(err, os.ErrNotExist)
}
