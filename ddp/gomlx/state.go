package gomlx

// A joining rank runs the program from its start, while the others wait in some later step. It receives
// the job's state in its first call, and continues from there. That is right only if this call is the
// one that the others are in, so they admit ranks only where the program would resume; see enter.

import (
	"bytes"
	"encoding"
	"encoding/gob"
	"fmt"
	"maps"
	"reflect"

	"github.com/ringo-ccl/ringo/ddp"
)

// state is the ddp.Restorer that the backend passes to Job.Next.
type state struct {
	position   position
	replica    *replica       // of the latest call
	batch      *batch         // of a call of TrainStep, while it starts the step
	registered map[string]any // pointers, by name
	models     models
	passes     passes

	// received holds the job's state from Restore until the program's first trainer takes it.
	received []ddp.Tensor

	started bool  // Job.Next has succeeded for the coming update
	nextErr error // of the latest Job.Next

	firstReplica *replica          // while the program has called only TrainStep
	entered      bool              // the program has started a run or called TrainStep
	lastValues   map[string][]byte // the registered values at that time
	admitting    bool              // ranks may join during that call
}

// A position is the part of the state that is not a variable. It is encoded with encoding/gob.
type position struct {
	Cursor    cursor
	Resumable bool // a program that starts with the registered values reaches the current call first

	// These are filled in only for sending.
	Values      map[string][]byte // registered
	Params      map[string]any    // the store's hyperparameters
	Header      []byte            // of the batch, in TrainStep
	Alternating int               // see models
	Seed        int64             // see passes
}

// Tensors implements ddp.State.
func (s *state) Tensors() (list []ddp.Tensor, err error) {
	if s.received != nil {
		return s.received, nil
	}

	p := s.position
	p.Params = hyperparameters(s.replica)
	p.Alternating = s.models.alternating
	p.Seed = s.passes.seed
	if p.Values, err = s.encodeRegistered(); err != nil {
		return nil, err
	}
	if s.batch != nil {
		if p.Header, err = s.batch.encodeHeader(); err != nil {
			return nil, err
		}
	}

	encoded, err := encode(p)
	if err != nil {
		return nil, err
	}
	variables, err := s.replica.Tensors()
	return append([]ddp.Tensor{{Name: "position", Data: encoded, Local: true}}, variables...), err
}

// Restore implements ddp.Restorer.
func (s *state) Restore(list []ddp.Tensor) error {
	if len(list) == 0 || list[0].Name != "position" {
		return mismatchf("the job does not use the GoMLX adapter; run the same program on all ranks")
	}

	var p position
	if err := decode(list[0].Data, &p); err != nil {
		return fmt.Errorf("decode the job's position: %w", err)
	}
	s.position = p
	s.received = list
	return nil
}

// hyperparameters returns those that have basic types. Schedules may have changed them.
func hyperparameters(r *replica) map[string]any {
	params := map[string]any{}
	for path, value := range r.trainer.Store().IterParams() {
		switch value.(type) {
		case bool, int, int32, int64, float32, float64, string:
			params[path] = value
		}
	}
	return params
}

// apply hands the received state to the program.
func (s *state) apply(joined bool) error {
	for name := range s.position.Values {
		if s.registered[name] == nil {
			return mismatchf("the job has registered %q, but this rank has not; call Register before the first step", name)
		}
	}

	// A joining rank has set the registered values in Register, and the program may have used them.
	if joined {
		s.replica.trainer.Store().SetParams(s.position.Params)
	} else {
		for name := range s.registered {
			if err := s.setRegistered(name); err != nil {
				return err
			}
		}
	}

	s.models.alternating = s.position.Alternating
	s.passes.seed = s.position.Seed

	variables := s.received[1:]
	s.received = nil
	return s.replica.Restore(variables)
}

// Register adds a value of the program to the state of the job, such as a counter of epochs or the best
// loss so far. On a rank that joins a running job, it sets *pointer to the job's value at once, so that
// the program continues where the others are:
//
//	var epoch int
//	err := backend.Register("epoch", &epoch)
//	for ; epoch < epochs; epoch++ {
//		_, err = loop.RunEpochs(backend.Shard(loop, dataset), 1)
//	}
//
// Ranks can then join during the first run of a loop, or the first call of TrainStep, after each change
// of a registered value. Without registered values, they can join only during the program's first run,
// or at a TrainStep of its first trainer.
//
// All ranks must register the same names before their first step, and change the values in the same way.
// The values are copied with encoding/gob, so the fields of a struct must be exported. They are not part
// of checkpoints. On a joining rank, Register may return the errors of [ddp.Job.Next].
func (b *Backend) Register(name string, pointer any) error {
	s := &b.state
	if s.entered || s.registered[name] != nil {
		return invalidf("Register: call it once for %q, before the first step", name)
	}
	if err := checkEncodable(pointer); err != nil {
		return invalidf("Register %q: %v", name, err)
	}

	if s.registered == nil {
		s.registered = map[string]any{}
	}
	s.registered[name] = pointer

	if b.job.Joining() {
		if err := b.next(); err != nil {
			return err
		}
	}
	if b.job.JoinedAt() == 0 {
		return nil
	}
	if err := s.setRegistered(name); err != nil {
		return b.leave(err)
	}
	return nil
}

// checkEncodable verifies that encoding/gob can copy the value that pointer points to.
func checkEncodable(pointer any) error {
	v := reflect.ValueOf(pointer)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return fmt.Errorf("the value is a %T, want a non-nil pointer", pointer)
	}
	if field := unexportedField(v.Type(), map[reflect.Type]bool{}); field != "" {
		return fmt.Errorf("field %s would not be copied; export it", field)
	}

	_, err := encode(pointer)
	return err
}

// unexportedField returns the name of a field in t that encoding/gob would silently omit, or "".
func unexportedField(t reflect.Type, visited map[reflect.Type]bool) string {
	pointer := reflect.PointerTo(t)
	encodesItself := pointer.Implements(reflect.TypeFor[gob.GobEncoder]()) ||
		pointer.Implements(reflect.TypeFor[encoding.BinaryMarshaler]())
	if encodesItself || visited[t] {
		return ""
	}
	visited[t] = true

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return unexportedField(t.Elem(), visited)
	case reflect.Struct:
		for field := range t.Fields() {
			if !field.IsExported() {
				return field.Name
			}
			if name := unexportedField(field.Type, visited); name != "" {
				return field.Name + "." + name
			}
		}
	}
	return ""
}

func (s *state) encodeRegistered() (map[string][]byte, error) {
	values := map[string][]byte{}
	for name, pointer := range s.registered {
		var err error
		if values[name], err = encode(pointer); err != nil {
			return nil, invalidf("registered value %q: %v", name, err)
		}
	}
	return values, nil
}

// setRegistered sets a registered value to the one that was received.
func (s *state) setRegistered(name string) error {
	encoded, found := s.position.Values[name]
	if !found {
		return mismatchf("this rank has registered %q, but the job has not; run the same program on all ranks", name)
	}

	// The decoder leaves alone the fields that are zero in the job.
	pointer := s.registered[name]
	reflect.ValueOf(pointer).Elem().SetZero()
	if err := decode(encoded, pointer); err != nil {
		return mismatchf("registered value %q has another type in the job: %v", name, err)
	}
	return nil
}

// isJoining reports whether this rank has joined a running job and has yet to take a step in it.
func (b *Backend) isJoining() bool { return b.job.Joining() || b.state.received != nil }

// enter begins a run of a loop or a call of TrainStep, and decides whether ranks can join during it.
func (b *Backend) enter(r *replica, isRun bool) error {
	s := &b.state
	values, err := s.encodeRegistered()
	if err != nil {
		return err
	}

	if !s.entered {
		s.firstReplica = r
	}
	if isRun {
		s.firstReplica = nil
	}

	// A program without registered values can still loop on the global step of its first trainer.
	resumable := !s.entered || !maps.EqualFunc(values, s.lastValues, bytes.Equal)
	if len(values) == 0 && r == s.firstReplica {
		resumable = true
	}
	s.entered = true
	s.lastValues = values

	if s.received == nil {
		s.position.Resumable = resumable
	}

	// If no later call will be resumable either, let ranks in, so that they can report the reason.
	hopeless := len(values) == 0 && s.firstReplica == nil
	s.admitting = resumable || hopeless
	return nil
}

// prepare gives all ranks the variables of r and, for training, starts a step unless gradients are being
// accumulated. On a joining rank, it moves b.state.position to that of the job.
func (b *Backend) prepare(r *replica, training bool) error {
	s := &b.state
	previous := s.replica
	s.replica = r
	b.checkpoints.attach(r)

	if b.job.Started() && s.received == nil {
		if err := b.refresh(r, r != previous); err != nil {
			return err
		}
	}

	var nextErr error
	if !b.job.Started() || training && !s.started {
		b.job.SetAdmitting(training && s.admitting)
		nextErr = b.next()
	}

	// Even after a stop, this rank may have to save the variables.
	if s.received != nil {
		if err := s.apply(b.job.JoinedAt() > 0); err != nil {
			return b.leave(err)
		}
	}
	if nextErr != nil {
		return nextErr
	}

	if !r.isCurrent() { // Next has copied it
		r.markSynchronized()
	}
	if r != previous {
		s.models.add(r.trainer.Store())
	}
	if training && b.job.SaveRequested() {
		return b.checkpoints.saveDue(r)
	}
	return nil
}

// refresh synchronizes or checks a replica that Job.Next has not covered, because it was not in use.
func (b *Backend) refresh(r *replica, switched bool) error {
	if !r.isCurrent() {
		return r.synchronize()
	}

	every := b.job.Config().CheckEvery
	if switched && every > 0 && b.job.Step()-r.checkedAt >= every {
		r.checkedAt = b.job.Step()
		return b.job.Check(b.ctx, r)
	}
	return nil
}

// next calls Job.Next.
func (b *Backend) next() error {
	s := &b.state
	if !b.job.Started() && !b.job.Joining() {
		// The rank with the latest checkpoint provides the state.
		s.replica.offerVariables()
		if err := b.job.SetStep(int(s.replica.trainer.GlobalStep())); err != nil {
			return err
		}
	}

	s.nextErr = b.job.Next(b.ctx, s)
	s.started = s.nextErr == nil
	return s.nextErr
}

// endStep follows each update of the weights.
func (b *Backend) endStep() {
	b.job.EndStep()
	b.state.started = false
}

// checkResumable returns an error, and leaves the job, if this rank has joined at a call that its own
// program has not reached.
func (b *Backend) checkResumable(inTrainStep bool) error {
	p := b.state.position
	if p.Resumable && inTrainStep == (p.Header != nil) {
		return nil
	}
	return b.leave(mismatchf("this rank's program is at its start, but the job is in a later run of a loop (step %d); "+
		"pass the program's counters, such as the epoch, to Backend.Register", b.job.Step()))
}
