package ddp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Float is the element type of gradients.
type Float interface{ float32 | float64 }

// A Reducer averages gradients over the ranks of a job, weighted by their numbers of samples. It packs
// consecutive gradients into buckets, and reduces each bucket in the background as soon as it and all
// earlier ones are ready.
//
// A step consists of any number of calls of Accumulate, then Begin and Ready for each gradient. Make
// these calls in [Reducer.Run], which repeats them after a failure so that no samples are lost. If they
// cannot be repeated, make them directly and then call [Reducer.Wait]. Both report the errors of them all.
//
// Steps do not allocate. A Reducer holds two copies of the gradients, and two more in bfloat16 with
// Config.BFloat16. It is not safe for concurrent use.
//
//	          Begin             first Ready          Wait or Run
//	idle ---------------> counting -----------> reducing ----------> committing ---> idle
//	(Accumulate)          the ranks exchange    complete buckets     repeats the step in a new
//	                      their sample counts   start in order       group if a rank fails
type Reducer[T Float] struct {
	job     *Job
	slots   []slot
	buckets []bucket
	layout  uint32           // checksum of the sizes
	group   *allreduce.Group // for which the buckets are prepared

	// Both hold all gradients back to back. The collectives never modify input, so a step can be
	// repeated after a failure.
	input, mean         []T
	wireInput, wireMean []reduce.BFloat16 // nil without Config.BFloat16

	ctx            context.Context // not nil between Begin and Wait
	running        bool            // in Run
	samplers       samplerSummary  // used before Begin
	missingSamples int             // of the ranks that have failed since the batch was divided
	accumulated    int             // samples passed to Accumulate
	samples        int             // samples passed to Begin
	total          int             // samples of all ranks
	divisor        float64         // ready parts of input hold the sum over this rank's samples divided by it
	counting       *allreduce.Work // the exchange that determines total
	started        int             // number of buckets
	err            error           // of the current attempt
}

// A slot locates one gradient.
type slot struct {
	first, end int // its elements in input and mean
	bucket     int
	ready      bool
}

// A bucket is a run of consecutive gradients that one AllReduce sums.
type bucket struct {
	first, end int // its elements in input and mean
	missing    int // gradients that are not ready
	request    *allreduce.Persistent
	work       *allreduce.Work
}

// NewReducer returns a reducer for gradients with the given numbers of elements, which must be the
// same on all ranks. For the best overlap, list them in the order in which the backward pass produces
// them. NewReducer communicates only if a rank has failed. The caller must close the reducer.
func NewReducer[T Float](ctx context.Context, job *Job, sizes []int) (*Reducer[T], error) {
	if err := job.usable(); err != nil {
		return nil, err
	}
	if len(sizes) == 0 || slices.Min(sizes) < 0 {
		return nil, invalidf("NewReducer: sizes are %v, want at least one and none below 0", sizes)
	}

	r := &Reducer[T]{job: job, layout: crc32.ChecksumIEEE(mem.Of(sizes).Bytes())}
	elements := r.assignBuckets(sizes)

	err := allocate(ctx, job, elements, &r.input, &r.mean)
	if err == nil && job.cfg.BFloat16 {
		err = allocate(ctx, job, elements, &r.wireInput, &r.wireMean)
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// assignBuckets lays out gradients of the given sizes, and returns their total number of elements.
func (r *Reducer[T]) assignBuckets(sizes []int) int {
	elementSize := reduce.TypeOf[T]().Size()

	first, end := 0, 0 // of the open bucket
	for i, size := range sizes {
		r.slots = append(r.slots, slot{first: end, end: end + size, bucket: len(r.buckets)})
		end += size

		full := (end-first)*elementSize >= r.job.cfg.BucketBytes
		if full || i == len(sizes)-1 {
			r.buckets = append(r.buckets, bucket{first: first, end: end})
			first = end
		}
	}
	return end
}

// allocate sets each buffer to n elements from [allreduce.Alloc], which needs a working group.
func allocate[T any](ctx context.Context, job *Job, n int, buffers ...*[]T) error {
	for _, buffer := range buffers {
		for {
			var err error
			*buffer, err = allreduce.Alloc[T](job.group, n)
			if err == nil {
				break
			}
			if err := job.recover(ctx, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// Bucket returns the index of the bucket that holds gradient i.
func (r *Reducer[T]) Bucket(i int) int { return r.slots[i].bucket }

// Accumulate adds a micro-batch to the coming step without communicating. gradients holds the means
// over its samples, with nil for unused parameters. Ranks may have different numbers of micro-batches.
func (r *Reducer[T]) Accumulate(samples int, gradients [][]T) {
	if !r.checkBatch("Accumulate", samples) || samples == 0 {
		return
	}
	if len(gradients) != len(r.slots) {
		r.misuse("Accumulate: %d gradients, want %d", len(gradients), len(r.slots))
		return
	}

	// Until Ready, input holds sums over samples rather than means.
	if r.accumulated == 0 {
		preempt.Clear(r.input)
	}
	r.accumulated += samples

	for i, s := range r.slots {
		if r.checkGradient("Accumulate", i, gradients[i]) {
			addScaled(r.input[s.first:s.end], gradients[i], T(samples))
		}
	}
}

// Begin starts the step's last or only micro-batch, which has the given number of samples on this
// rank. It may be 0. Call Begin before the forward pass, so that the ranks can exchange their counts
// meanwhile. ctx applies until Wait returns.
func (r *Reducer[T]) Begin(ctx context.Context, samples int) {
	if !r.checkBatch("Begin", samples) {
		return
	}

	r.ctx = ctx
	r.samples = samples
	r.divisor = 1 // until awaitTotal knows the total
	r.samplers = r.job.takeSamplers()
	r.job.reducing = true

	// The previous step has left missing at 0, so this counts the gradients of each bucket.
	for i := range r.slots {
		r.slots[i].ready = false
		r.buckets[r.slots[i].bucket].missing++
	}

	r.startAttempt()
}

// Ready copies gradient i, the mean over the samples passed to Begin. The calls may come in any order.
// The first one waits until all ranks have called Begin.
//
// The gradient of a parameter that this rank did not use counts as zero. Pass nil for it, or omit the
// call, which delays its bucket and the later ones until Wait.
func (r *Reducer[T]) Ready(i int, gradient []T) {
	if !r.checkGradient("Ready", i, gradient) {
		return
	}
	s := &r.slots[i]
	if r.ctx == nil || s.ready {
		r.misuse("Ready: call it once for gradient %d, between Begin and Wait", i)
		return
	}

	r.awaitTotal()
	if r.samples == 0 { // the mean of an empty batch may be NaN
		gradient = nil
	}

	// Store this rank's share of the global mean, so that the AllReduce is a plain sum.
	switch input := r.input[s.first:s.end]; {
	case r.accumulated > 0:
		addScaled(input, gradient, T(r.samples))
		convert(input, input, 1/r.divisor)
	case gradient == nil:
		preempt.Clear(input)
	default:
		convert(input, gradient, float64(r.samples)/r.divisor)
	}

	s.ready = true
	r.buckets[s.bucket].missing--
	r.startBuckets()
}

// Run runs a step and returns the number of samples that the means cover. Both are the same on all
// ranks on which it succeeds. Without any samples, the means are zero.
//
// compute selects this rank's samples with [Sampler.Shard] or [Job.Shard], and passes their gradients
// to Accumulate, Begin and Ready. If it does not call Begin, the last micro-batch is empty. If a rank
// fails, Run may call compute again with the larger shards of the survivors, so that the step covers the
// whole batch. compute must therefore leave the state as it is. It must not call Wait or the job's
// collective methods. An error of compute makes this rank leave the job.
func (r *Reducer[T]) Run(ctx context.Context, compute func() error) (samples int, err error) {
	j := r.job
	if r.running || r.accumulated > 0 {
		r.misuse("Run: a step is in progress; make all of its calls in one callback")
	}
	if !r.checkBatch("Run", 0) {
		return 0, j.err
	}

	r.running = true
	err = j.transact(ctx, func() error {
		r.resetStep()
		j.divideSamples()
		if err := compute(); err != nil {
			return j.fail(err) // even if it looks recoverable, because buckets may be running
		}

		if r.ctx == nil {
			r.Begin(ctx, 0)
		}
		r.omitRemaining()
		if j.err != nil {
			return j.err
		}
		return r.finishAttempt()
	})
	r.running = false
	return r.endStep(err)
}

// Wait completes a step outside [Reducer.Run], and has the same results. The samples of a rank that
// failed during the step may be missing. Rank 0 then logs a warning, with their number if the program
// has used [Sampler.Shard] or [Job.Shard].
func (r *Reducer[T]) Wait() (samples int, err error) {
	j := r.job
	switch {
	case r.running:
		r.misuse("Wait: do not call it in Run") // sets j.err, which is returned below
	case r.ctx == nil:
		r.misuse("Wait: call Begin first")
	}
	r.omitRemaining()

	err = j.err
	if err == nil {
		err = j.transact(r.ctx, r.finishAttempt)
	}
	if err == nil {
		r.warnOfMissingSamples()
	}
	return r.endStep(err)
}

// omitRemaining counts the gradients that are not ready as zero.
func (r *Reducer[T]) omitRemaining() {
	for i := range r.slots {
		if !r.slots[i].ready {
			r.Ready(i, nil)
		}
	}
}

// warnOfMissingSamples logs a committed step that fewer ranks completed than shared its batch.
func (r *Reducer[T]) warnOfMissingSamples() {
	j := r.job
	missingRanks := j.shards - r.group.Size()
	if missingRanks == 0 || j.rank != 0 {
		return
	}

	logger := j.Logger().With("step", j.step, "missing_ranks", missingRanks)
	if j.batchSize > 0 {
		logger = logger.With("missing_samples", r.missingSamples)
	}
	logger.Warn("the step lacks the samples of ranks that failed or left")
}

// endStep completes a step and returns its number of samples. err is the result of its transaction.
func (r *Reducer[T]) endStep(err error) (int, error) {
	r.resetStep()
	if err != nil {
		return 0, err
	}
	r.job.EndStep()
	return r.total, nil
}

// resetStep returns to the idle state.
func (r *Reducer[T]) resetStep() {
	r.ctx = nil
	r.accumulated = 0
	r.job.reducing = false
}

// Mean returns the mean of gradient i after a successful step. The caller may modify it. It is valid
// until the next Begin or Close.
func (r *Reducer[T]) Mean(i int) []T {
	s := r.slots[i]
	return r.mean[s.first:s.end:s.end]
}

// Close frees the reducer's memory. It may be called before or after [Job.Close]. During a step, it
// makes this rank leave the job. Closing a reducer again has no effect.
func (r *Reducer[T]) Close() error {
	if r.ctx != nil {
		r.misuse("Close: the step was abandoned")
	}

	// The prepared requests refer to the buffers, so they go first.
	var errs []error
	for _, b := range r.buckets {
		if b.request != nil {
			errs = append(errs, b.request.Close())
		}
	}

	g := r.job.group
	errs = append(errs,
		allreduce.Free(g, r.input),
		allreduce.Free(g, r.mean),
		allreduce.Free(g, r.wireInput),
		allreduce.Free(g, r.wireMean))

	*r = Reducer[T]{job: r.job}
	return errors.Join(errs...)
}

// startAttempt starts the exchange of sample counts in the job's current group.
func (r *Reducer[T]) startAttempt() {
	r.started = 0
	r.err = r.prepare()
	if r.err != nil {
		return
	}

	r.job.setStatus(status{
		call:     callReduce,
		samples:  int64(r.accumulated + r.samples),
		shard:    int64(r.job.shard),
		samplers: r.samplers,
		layout:   r.layout,
	})
	r.counting, r.err = r.job.exchange.Start(r.ctx)
}

// prepare creates the buckets' requests if the job's group has changed.
func (r *Reducer[T]) prepare() (err error) {
	if r.group == r.job.group {
		return nil
	}

	r.group = r.job.group
	for i := range r.buckets {
		b := &r.buckets[i]
		request := allreduce.AllReduceRequest(r.mean[b.first:b.end], r.input[b.first:b.end], reduce.Sum)
		if r.wireInput != nil {
			request = allreduce.AllReduceRequest(r.wireMean[b.first:b.end], r.wireInput[b.first:b.end], reduce.Sum.Narrow())
		}
		if b.request, err = r.group.Prepare(request); err != nil {
			return err
		}
	}
	return nil
}

// awaitTotal completes the exchange of sample counts. Knowing the total in advance saves a pass over
// the result, and makes the weights exact for equal batches on 2ⁿ ranks.
func (r *Reducer[T]) awaitTotal() {
	if r.counting == nil {
		return
	}

	r.err = r.counting.Wait(r.ctx)
	r.counting = nil
	if r.err == nil {
		r.job.mergeHistories()
		r.err = r.job.compareCalls()
	}
	if r.err != nil {
		return
	}

	j := r.job
	r.total = 0
	r.missingSamples = j.batchSize
	for i := range j.statuses {
		s := &j.statuses[i]
		r.total += int(s.samples)
		first, end := partition(j.batchSize, int(s.shard), j.shards)
		r.missingSamples -= end - first
	}
	r.divisor = float64(max(r.total, 1))
}

// startBuckets starts the complete buckets, in the same order on all ranks.
func (r *Reducer[T]) startBuckets() {
	for r.err == nil && r.started < len(r.buckets) {
		b := &r.buckets[r.started]
		if b.missing > 0 {
			return
		}

		if r.wireInput != nil {
			convert(r.wireInput[b.first:b.end], r.input[b.first:b.end], 1)
		}
		b.work, r.err = b.request.Start(r.ctx)
		if r.err != nil {
			return
		}

		r.started++
		runtime.Gosched() // if all CPUs are busy, the transfer would not begin until a preemption
	}
}

// finishAttempt waits for the buckets and commits. In a new group, it first starts them again.
func (r *Reducer[T]) finishAttempt() error {
	if r.group != r.job.group {
		// input is still divided by the old group's total, so rescale it. If the exchange fails, the
		// divisor stays, no bucket starts, and r.err is returned below.
		previous := r.divisor
		r.startAttempt()
		r.awaitTotal()
		convert(r.input, r.input, previous/r.divisor)
		r.startBuckets()
	}

	// Wait for every started bucket even after an error, because each one is using the buffers.
	for _, b := range r.buckets[:r.started] {
		err := b.work.Wait(r.ctx)
		r.err = cmp.Or(r.err, err)
		if r.err == nil && r.wireMean != nil {
			convert(r.mean[b.first:b.end], r.wireMean[b.first:b.end], 1)
		}
	}

	if r.err != nil {
		return r.err
	}
	return r.job.barrier(r.group, r.ctx)
}

// checkBatch reports whether a micro-batch may begin.
func (r *Reducer[T]) checkBatch(method string, samples int) bool {
	switch {
	case r.slots == nil:
		r.misuse("%s: the reducer is closed", method)
	case !r.job.Started():
		r.misuse("%s: call Job.Next first", method)
	case r.job.reducing:
		r.misuse("%s: a step is in progress; call Wait first", method)
	case r.job.attempting && !r.running:
		r.misuse("%s: call it outside the callbacks of the job and of other reducers", method)
	case samples < 0:
		r.misuse("%s: %d samples, want 0 or more", method, samples)
	}
	return r.job.err == nil // set by misuse, or by an earlier failure
}

// checkGradient reports whether gradient can be stored at index i.
func (r *Reducer[T]) checkGradient(method string, i int, gradient []T) bool {
	if i < 0 || i >= len(r.slots) {
		r.misuse("%s: index is %d, want 0 to %d", method, i, len(r.slots)-1)
		return false
	}

	want := r.slots[i].end - r.slots[i].first
	if gradient != nil && len(gradient) != want {
		r.misuse("%s: gradient %d has %d elements, want %d", method, i, len(gradient), want)
	}
	return r.job.err == nil // set by misuse, or by an earlier failure
}

// misuse fails the job with an error that Run or Wait will return.
func (r *Reducer[T]) misuse(format string, args ...any) {
	_ = r.job.fail(fmt.Errorf("%w: Reducer.%s", allreduce.ErrInvalid, fmt.Sprintf(format, args...)))
}

// convert sets dst[i] = factor·src[i].
func convert[D, S any](dst []D, src []S, factor float64) {
	reduce.Convert(mem.Of(dst).Bytes(), reduce.TypeOf[D](), mem.Of(src).Bytes(), reduce.TypeOf[S](), factor)
}

// addScaled adds factor·src[i] to dst[i]. src may be nil.
func addScaled[T Float](dst, src []T, factor T) {
	for i, x := range src {
		dst[i] += factor * x
	}
}
