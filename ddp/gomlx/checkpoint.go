package gomlx

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"weak"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
)

// Save replaces h.Save. It writes a checkpoint in GoMLX's format to h's directory, which the ranks must
// share. The checkpoint becomes visible only when it is complete. If h is nil, Save writes nothing.
//
// All ranks must call Save together: between runs, in a hook, or after [ddp.ErrStopped]. They first compare their
// variables, and return [ddp.ErrDiverged] if those differ. The oldest rank writes, and another one if that one
// fails, so a nil error means that the checkpoint exists. See [ddp.Job.Save].
//
// The handler that was passed to [Backend.Resume] saves the whole state. In a hook, and while gradients
// accumulate, that state is incomplete, so Save only requests a checkpoint and returns nil. The checkpoint is
// then written before the next update, at the successful end of the run, or in [Backend.Close]. If writing
// fails, the run or Close returns the error.
//
// Between runs, update the declared values before Save. If they change between Save and the next step, that
// step fails, because a restart would have repeated the work that they record. If a hook has ended a run with
// an error, count that run in a declared integer before Save. Otherwise a restart ignores this checkpoint, and
// uses the one before.
//
// If a variable or a hyperparameter of a declared store changes between Save and [Backend.Next], Next returns
// allreduce.ErrInvalid, and no launch resumes from that checkpoint. A change between Save and a run counts as the setup
// of that run, and the job writes another checkpoint before the run's first step.
//
// In a loop over [Backend.TrainStep], call Save between iterations. If another TrainStep follows it without a
// [Backend.Next], that step returns allreduce.ErrInvalid, since a restart would repeat a part of the iteration.
// A program that runs a train.Loop after such a loop must call Save in between, with the handler that it has passed
// to Resume, even if that is nil.
//
// The name of the checkpoint ends with the job's fencing number; see [allreduce.Group.Fence]. If the directory has
// one with a higher number, another job has taken it over. Save then writes nothing, and all ranks leave the job with
// [ddp.ErrSuperseded].
func (b *Backend) Save(h *checkpoint.Handler) error {
	if h == nil {
		if b.saves.state.Handler == nil {
			b.calls.noteSave()
		}
		return nil
	}
	own, err := inspectForSaving(h)
	if err != nil {
		return err
	}
	if b.calls.isCatchingUp() {
		return b.err
	}

	s := &b.saves
	if !s.holdsState(own) {
		return s.save(own)
	}
	b.calls.noteSave()

	switch inHook := len(loopMethods()) > 0; {
	// The stop has already written the state. The program may since have counted the unfinished run, so a second
	// checkpoint could make a restart skip the rest of that run.
	case s.savedAtStop:
		return nil
	case b.err == nil && (inHook || s.isAccumulating()):
		s.request(own)
		return nil
	}

	s.betweenCalls = true
	s.checksum = b.state.values.checksum()
	if err := s.saveState(); err != nil {
		return err
	}

	s.stores, err = b.state.checksumStores()
	s.comparesStores = err == nil
	return err
}

// SaveOnStepFn replaces h.SaveOnStepFn. It returns a hook for train.EveryNSteps, train.PeriodicCallback and
// other schedules, which may fire at different steps on different ranks. If h is nil, the hook does nothing.
//
// The hook only requests a checkpoint. It is written as by [Backend.Save], after all hooks of the step and
// before the next update, or at the end of the run. If a hook ends the run with an error, the checkpoint is
// written in the next run or in [Backend.Close].
func (b *Backend) SaveOnStepFn(h *checkpoint.Handler) train.OnStepFn {
	return func(*train.Loop, []*tensors.Tensor) error {
		if h == nil || b.calls.isCatchingUp() {
			return nil
		}

		own, err := inspectForSaving(h)
		if err == nil {
			b.saves.request(own)
		}
		return err
	}
}

// inspectForSaving is inspect for a handler that must be able to save.
func inspectForSaving(from *checkpoint.Handler) (handler, error) {
	h, err := inspect(from)
	switch {
	case err != nil:
		return h, err
	case h.Dir() == "":
		return h, invalidf("the checkpoint.Handler has no directory; call Dir when you build it")
	case h.keep == 0:
		return h, invalidf("%s keeps 0 checkpoints; pass at least 1 to Keep, or -1 for all", from)
	}
	return h, nil
}

// saves decides when checkpoints are written.
type saves struct {
	backend  *Backend
	state    handler   // the handler that was passed to Resume; its Handler may be nil
	requests []handler // the checkpoints that this rank has asked for, at most one per directory

	// supersedes means that the state must be saved again before the next step. The latest checkpoint names a run
	// that has ended, so a restart from it would repeat the code after that run. See also calls.endLoop and
	// compareStores.
	supersedes  bool
	hasState    bool // Resume has found a checkpoint with the state
	savedAtStop bool

	// betweenCalls means that Save has written the state since the latest call, or that Resume has loaded such a
	// checkpoint. checksum identifies the declared values in that checkpoint, and checkCall compares it with the
	// values at the next call.
	betweenCalls bool
	checksum     uint32

	// comparesStores means that Save has written the state since the latest call or step. stores identifies the
	// declared stores in that checkpoint; see compareStores.
	comparesStores bool
	stores         storeChecksums

	// counts holds handler.count for each handler of the state's stores, as of the latest call of noteHandlers. A
	// count changes only if the program calls Handler.Save directly.
	counts map[weak.Pointer[checkpoint.Handler]]int
}

func (s *saves) holdsState(h handler) bool {
	return s.state.Handler != nil && h.Dir() == s.state.Dir()
}

func (s *saves) isAccumulating() bool {
	r := s.backend.state.replica
	return (r != nil && r.accumulating) || len(s.backend.calls.accumulatedAt) > 0
}

// save writes a checkpoint on the leader. All ranks call it.
func (s *saves) save(h handler) error {
	b := s.backend

	// Job.Save checks that the ranks agree on the state, but h may belong to a store that was trained earlier and
	// is no longer part of it. Compare that store separately. This is a collective, so all ranks must have a
	// record of the store, or none. That holds because the handler keeps the store alive, and because no rank can
	// have joined later in a program without Resume.
	record := b.state.records[weak.Make(h.store)]
	if record != nil && b.err == nil && !b.state.declared && !slices.Contains(b.state.allStores(), h.store) {
		if err := b.job.Check(b.ctx, record.list(h.store, "")); err != nil {
			return err
		}
	}

	s.withdraw(h.Dir())
	err := b.job.Save(b.ctx, &b.state, func() error { return s.write(h, false) })
	if errors.Is(err, ddp.ErrSuperseded) {
		return b.leave(err)
	}
	return err
}

// write saves a checkpoint from this rank. See calls.snapshot for asOfEnd.
func (s *saves) write(h handler, asOfEnd bool) (err error) {
	b := s.backend

	// The job's other directories may be on the same disk, and their next checkpoint may never come.
	for _, other := range s.handlers() {
		if !other.loadsOnly && other.Dir() != "" && other.Dir() != h.Dir() {
			other.deleteLeftovers(b.control.Fence())
		}
	}

	switch {
	case h.store.Loader() == nil: // Finalize detaches all handlers
		err = invalidf("the store has been finalized; call Backend.Save and Close before that")
	case s.holdsState(h):
		err = s.writeState(asOfEnd)
	default:
		err = h.write(contents{variables: newStoreRecord().list(h.store, "")}, b.job)
	}

	if err != nil {
		return fmt.Errorf("save checkpoint in %s: %w", h.Dir(), err)
	}
	return nil
}

func (s *saves) writeState(asOfEnd bool) error {
	state := &s.backend.state
	header, err := state.header(asOfEnd)
	if err != nil {
		return err
	}
	encoded, err := encode(header)
	if err != nil {
		return err
	}

	c := contents{variables: state.variables(), header: encoded}
	switch p := header.Position; {
	case p.obstacle() != "":
		c.label = unresumableLabel
	case !p.isExact():
		c.label = inexactLabel
	}
	return s.state.write(c, s.backend.job)
}

// saveState writes the state on the leader. It first writes the requested checkpoints of other handlers,
// because a declared value may record that they exist. All ranks call it.
func (s *saves) saveState() error {
	b := s.backend
	err := s.serve(false, false)
	if errors.Is(err, ddp.ErrStopped) { // the job can no longer communicate, but its leader can still write
		err = nil
	}

	position, _, _ := b.calls.snapshot(false) // the writer reports the error
	s.supersedes = position.Call.hasEnded()
	return errors.Join(err, s.save(s.state))
}

func (s *saves) request(h handler) {
	s.withdraw(h.Dir())
	s.requests = append(s.requests, h)
}

func (s *saves) withdraw(dir string) {
	s.requests = slices.DeleteFunc(s.requests, func(h handler) bool { return h.Dir() == dir })
}

// announce tells the job whether this rank has requested a checkpoint. It is called just before Job.Next, which
// passes the request on to all ranks.
func (s *saves) announce() {
	if s.supersedes {
		s.request(s.state)
		s.supersedes = false
	}

	// Repeat the request before every Job.Next, because any call of Job.Save clears it, including a call by the
	// program.
	if len(s.requests) > 0 {
		s.backend.control.RequestSave()
	}
}

// requestInitial requests a checkpoint of the state before the job's first step, if the program has other
// handlers too.
//
// Suppose that a second handler saves the best model at step 50, the state is first saved at step 100, and all
// ranks are killed at step 70. Without an initial checkpoint, the restart would find no state. GoMLX would load
// the best model, and training would start at the beginning with those weights.
func (s *saves) requestInitial() {
	isOther := func(h handler) bool { return !h.loadsOnly && !s.holdsState(h) }
	if s.state.Handler != nil && !s.hasState && slices.ContainsFunc(s.handlers(), isOther) {
		s.request(s.state)
	}
}

// serve writes the checkpoints that any rank has requested. If withState is false, a request for the handler of
// Resume stays pending. All ranks call it. See calls.snapshot for asOfEnd.
func (s *saves) serve(withState, asOfEnd bool) error {
	b := s.backend
	isOther := func(h handler) bool { return !s.holdsState(h) }

	hasDue := slices.ContainsFunc(s.requests, isOther) || (withState && len(s.requests) > 0)
	anyDue := false
	err := transact(b, forSaving, hasDue, func(r round[bool]) error {
		anyDue = slices.Contains(r.notes, true)
		return nil
	})

	// Go on if the job has a request but no rank does. The rank that made the request has then failed, and
	// Job.Save must still clear it.
	if err != nil || (!anyDue && !b.control.SaveRequested()) {
		return err
	}

	// Job.Save compares the variables and clears the job's request. It is not used for writing, because it would
	// choose the oldest rank, and only a rank that has requested a checkpoint knows the handler.
	if err := b.job.Save(b.ctx, &b.state, func() error { return nil }); err != nil {
		return err
	}

	// The state comes last, since it may record that another checkpoint, such as the best one, exists.
	if err := s.writeRequests(isOther, asOfEnd); err != nil || !withState {
		return err
	}
	return s.writeRequests(s.holdsState, asOfEnd)
}

// writeRequests writes the selected requests of all ranks. An error in one directory does not stop the others.
func (s *saves) writeRequests(selected func(handler) bool, asOfEnd bool) error {
	var failures []error
	for {
		i := slices.IndexFunc(s.requests, selected)
		dir, err := s.backend.onOneRank(forSaving, i >= 0, func() (string, error) {
			return s.requests[i].Dir(), s.write(s.requests[i], asOfEnd)
		})

		if errors.Is(err, ddp.ErrSuperseded) {
			return s.backend.leave(err)
		}

		failures = append(failures, err)
		if dir == "" {
			return errors.Join(failures...)
		}
		s.withdraw(dir)
	}
}

// beforeStep writes the checkpoints that any rank had requested before Job.Next.
func (s *saves) beforeStep() error {
	if !s.backend.control.SaveRequested() {
		return nil
	}
	return s.serve(true, false)
}

// stop writes the state and the requested checkpoints of a job that has stopped. It returns ErrStopped, unless
// saving fails.
func (s *saves) stop() (err error) {
	if s.state.Handler == nil {
		err = s.serve(false, false)
	} else {
		err = s.saveState()
		s.savedAtStop = err == nil || errors.Is(err, ddp.ErrStopped)
	}

	s.requests = nil
	return cmp.Or(err, s.backend.err)
}

// endRun writes the requested checkpoints at the end of a run. The checkpoint with the state is written only if a
// program can resume from here, and otherwise waits for the next step.
func (s *saves) endRun() error {
	s.warnOfDirectSaves()

	p := s.backend.state.position
	canResume := p.isExact() && p.obstacle() == ""
	return s.serve(canResume && !s.isAccumulating(), true)
}

// close writes the checkpoints that are still requested when the program calls Close. Ranks that have no
// request do not take part, and go on to close the job. The checkpoint normally gets the declared values from
// the end of the last run, because the program may have returned an error halfway through updating them.
func (s *saves) close() error {
	s.warnOfDirectSaves()
	if len(s.requests) == 0 || s.backend.job.Err() != nil {
		return nil
	}

	defer func() { s.requests = nil }()
	s.backend.calls.abandonIteration()
	return s.serve(true, true)
}

// checkCall checks, at the start of a call that trains r, for three misuses of checkpoints: a declared value
// has changed since Save, a handler was built after Resume, or a program without Resume is continuing the
// checkpoints of an earlier job. isFirst says whether this is the process's first call. r is nil for Next.
//
// A declared value that has changed since Save is an error, because a restart from that checkpoint would
// repeat the work that the value records. A corrected checkpoint would not help, since a kill could come
// first. The error shows the mistake in any test that gets to a second call, even without a kill.
func (s *saves) checkCall(r *replica, isFirst bool) error {
	b := s.backend
	if s.betweenCalls && s.checksum != b.calls.checksum {
		if s.comparesStores { // the checkpoint is from a Save of this process, and not one that Resume has loaded
			return b.calls.retractCheckpoint(valueChangedAfterSave)
		}
		return invalidf("%s", valueChangedAfterSave)
	}
	s.betweenCalls = false
	if err := s.compareStores(r == nil); err != nil {
		return err
	}

	switch {
	case !isFirst || b.calls.isCatchingUp(): // calls.arrive undoes whatever a handler has loaded
		return nil
	case !b.state.declared:
		return checkFresh(handlersOf(r.trainer.Store()))
	}

	for _, h := range s.handlers() {
		if _, known := s.counts[weak.Make(h.Handler)]; !known && !h.loadsOnly {
			return invalidf("%s would replace the resumed variables with those of its own checkpoint; build it before Resume", h)
		}
	}
	return nil
}

const valueChangedAfterSave = "the program has changed a declared value between Save and the next step, so a restart " +
	"repeats what the value records; count each run in a declared integer, and call Save after updating all values"

// compareStores deals with a change of the declared stores since Save. It reads the variables only in the first call
// after a Save, so other steps cost nothing.
//
// The change may be at the end of the program's loop, which a restart skips, or at its top, which a restart runs again.
// The adapter sees the same calls in both cases. Before Next, the change is an error, because the program can make it
// after Next instead.
//
// The setup of a run has no such other place, so compareStores requests another checkpoint. That one is right in both
// cases: it contains the change, and its position names the run that is starting, so the arrival undoes a repetition.
func (s *saves) compareStores(inNext bool) error {
	if !s.comparesStores {
		return nil
	}
	s.comparesStores = false

	b := s.backend
	current, err := b.state.checksumStores()
	if err != nil {
		return err
	}

	switch changed := current.firstDifference(s.stores); {
	case changed == "":
	case inNext:
		return b.calls.retractCheckpoint("the program has changed " + changed + " between Save and Next, so a restart " +
			"might lose the change; make it before Save or after Next")
	default:
		s.supersedes = true
	}
	return nil
}

// checkFresh returns an error if a program that has no state to resume is about to continue an earlier job.
func checkFresh(handlers []handler) error {
	for _, h := range handlers {
		if h.loadsOnly || h.Dir() == "" {
			continue
		}

		name, err := h.latest()
		if err != nil {
			return err
		}
		if isOwn(name) && h.count > 0 {
			return invalidf("%s has the checkpoints of an earlier job, but training would continue from them without "+
				"its state; pass that job's handler to Backend.Resume or, to start anew from those variables, "+
				"read them with checkpoint.Load and save in another directory", h.Dir())
		}
	}
	return nil
}

// handlers returns the checkpoint handlers that are attached to the state's stores.
func (s *saves) handlers() (list []handler) {
	for _, store := range s.backend.state.allStores() {
		list = append(list, handlersOf(store)...)
	}
	return list
}

// noteHandlers updates s.counts. It returns the handlers on which the program has called Handler.Save directly
// since the previous call of noteHandlers.
func (s *saves) noteHandlers() (saved []handler) {
	maps.DeleteFunc(s.counts, func(h weak.Pointer[checkpoint.Handler], _ int) bool { return h.Value() == nil })
	for _, h := range s.handlers() {
		key := weak.Make(h.Handler)
		if count, known := s.counts[key]; known && count != h.count {
			saved = append(saved, h)
		}
		s.counts[key] = h.count
	}
	return saved
}

// warnOfDirectSaves logs a warning for each handler on which the program has called Handler.Save instead of
// Backend.Save. Handler.Save does not go through the backend, so the adapter cannot make it return an error.
func (s *saves) warnOfDirectSaves() {
	b := s.backend
	for _, h := range s.noteHandlers() {
		if b.job.Size() > 1 || b.state.declared {
			b.control.Logger().Warn("the program has called Save on a checkpoint.Handler, which can lose checkpoints and "+
				"omits the state; pass the handler to Backend.Save or SaveOnStepFn", "directory", h.Dir())
		}
	}
}
