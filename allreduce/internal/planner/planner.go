// Package planner turns the arguments of a collective into a job that the pipeline can execute. It
// validates the arguments, asks the tuner for an algorithm, compiles this rank's steps and caches
// the result. It performs no I/O.
package planner

import (
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes a group. All fields except Rank, Protocols and Check are the same on all ranks, so
// all ranks select the same algorithm.
type Config struct {
	Rank int
	// Query holds the fields of a tuner query that describe the group rather than the call.
	Query      tuner.Query
	Profile    *tuner.Profile
	Algorithms tuner.Selection
	// Hosts lists the ranks of each host. They share memory if Query.Shared is set.
	Hosts [][]int
	// RingOrder is the order of the ranks around the ring, or nil for rank order.
	RingOrder []int
	// Protocols chooses the protocol of each call.
	Protocols pipeline.Selector
	// Check compares a peer's fingerprint with this rank's.
	Check func(peer int, own, theirs []byte) error
}

// A Planner compiles and caches the calls of one rank. It is safe for concurrent use, except that only one
// goroutine at a time may call Lookup and use its results.
//
// It has three caches. Each is filled from the next, whose key has fewer of the arguments:
//
//	cache      holds                            depends on
//	calls      a job that lacks only buffers    all arguments (Call)
//	templates  the algorithm and the reducer    the size class instead of the lengths (templateKey)
//	programs   this rank's compiled steps       the collective, algorithm and root (programKey)
type Planner struct {
	cfg Config

	// Only Lookup accesses these fields, so that a cached call takes no lock.
	calls    map[uint64][]*CompiledCall // by Call.hash; oldest first
	numCalls int                        // in all buckets of calls

	// mu guards the maps below, whose values are immutable, and the caches in cfg.Query.Network.
	mu        sync.Mutex
	templates map[templateKey]*CompiledCall
	programs  map[programKey]programs
}

// A CompiledCall is everything that calls with the same arguments have in common.
type CompiledCall struct {
	Call   Call
	Choice tuner.Choice
	// Job is ready to run once it has buffers, a sequence number and, if it comes from the cache, the
	// call's prescale factor.
	Job job.Job
	// Fingerprint has no sequence number. It is immutable, so other goroutines may read it.
	Fingerprint wire.Fingerprint
	// Hash is Fingerprint.Hash(). It is the same on all ranks whose calls match.
	Hash uint64
	// UserOp reports whether the job calls a user-defined operator.
	UserOp bool
}

// New returns a Planner with empty caches.
func New(cfg Config) *Planner {
	cfg.Hosts = sortHosts(cfg.Hosts, cfg.RingOrder)
	cfg.Query.Network = cfg.Profile.NewNetwork(&cfg.Query, cfg.Hosts, cfg.RingOrder)
	return &Planner{
		cfg:       cfg,
		calls:     map[uint64][]*CompiledCall{},
		templates: map[templateKey]*CompiledCall{},
		programs:  map[programKey]programs{},
	}
}

// sortHosts orders hosts by the position of their first rank on the ring.
func sortHosts(hosts [][]int, ring []int) [][]int {
	if ring == nil {
		return hosts
	}
	position := make([]int, len(ring))
	for i, rank := range ring {
		position[rank] = i
	}
	byPosition := func(a, b []int) int { return position[a[0]] - position[b[0]] }
	return slices.SortedFunc(slices.Values(hosts), byPosition)
}

// maxBucket limits the cached calls per hash value, such as those that differ only in the operator.
const maxBucket = 8

// capacity returns the number of calls to cache. The size of each grows with the world size.
func (p *Planner) capacity() int {
	const (
		budget   = 32768 // calls × ranks
		minCalls = 64
		maxCalls = 512
	)
	return min(max(budget/p.cfg.Query.Ranks, minCalls), maxCalls)
}

// Lookup returns the cached form of c, compiling it if necessary. It does not retain c.
func (p *Planner) Lookup(c *Call) (*CompiledCall, error) {
	hash := c.hash()
	for _, compiled := range p.calls[hash] {
		if compiled.Call.Equal(c) {
			return compiled, nil
		}
	}

	compiled, err := p.Compile(c)
	if err != nil {
		return nil, err
	}
	p.insert(hash, compiled)
	return compiled, nil
}

// insert adds compiled to the cache, and makes room for it if necessary.
func (p *Planner) insert(hash uint64, compiled *CompiledCall) {
	if p.numCalls >= p.capacity() {
		p.evict()
	}
	bucket := p.calls[hash]
	if len(bucket) == maxBucket {
		bucket = slices.Delete(bucket, 0, 1)
		p.numCalls--
	}

	p.calls[hash] = append(bucket, compiled)
	p.numCalls++
}

// evict removes a random bucket. Unlike LRU eviction, this tolerates cyclic access.
func (p *Planner) evict() {
	for hash, bucket := range p.calls { // the iteration starts at a random entry
		p.numCalls -= len(bucket)
		delete(p.calls, hash)
		return
	}
}

// Compile returns a compiled form of c that belongs to the caller and is not cached.
func (p *Planner) Compile(c *Call) (*CompiledCall, error) {
	layout, err := p.Layout(c)
	if err != nil {
		return nil, err
	}
	template, err := p.template(c, &layout)
	if err != nil {
		return nil, err
	}

	// The caller may change its counts after the call.
	compiled := new(*template)
	compiled.Call = *c
	compiled.Call.Counts = slices.Clone(c.Counts)
	compiled.Call.RecvCounts = slices.Clone(c.RecvCounts)

	j := &compiled.Job
	j.Layout = layout
	j.Layout.Chunks = j.Program.Schedule.Chunks
	j.Layout.Division = j.Program.Schedule.Division
	if j.Wire != nil { // Prepare modifies it, so it must not be shared with the template
		j.Wire = new(*j.Wire)
		j.Wire.Job = new(*j.Wire.Job)
		if factor, prescaled := c.Op.Factor(); prescaled {
			j.Wire.Prescale = factor
		}
	}
	j.Prepare(pipeline.MaxEagerSize)
	j.Method = p.cfg.Protocols.Select(j)

	compiled.Fingerprint = c.fingerprint(j)
	compiled.Fingerprint.Put(j.Fingerprint[:])
	compiled.Hash = compiled.Fingerprint.Hash()
	return compiled, nil
}

// templateKey identifies the calls that share an algorithm and a reducer.
type templateKey struct {
	typ        reduce.Type
	op         reduce.Op // unscaled
	root       int
	bytes      int // a size class
	collective schedule.Collective
	prescaled  bool
	uneven     bool // the call has counts
	internal   bool // the call has a Caller
}

// template returns the parts of a CompiledCall that do not depend on the exact length. They are
// cached, because selecting an algorithm takes several times as long as a small collective.
func (p *Planner) template(c *Call, l *schedule.Layout) (*CompiledCall, error) {
	key := templateKey{
		typ:        c.Type,
		op:         c.Op.Unscaled(),
		root:       l.Root,
		collective: c.Collective,
		uneven:     c.Counts != nil,
		internal:   c.Caller != "",
	}
	_, key.prescaled = c.Op.Factor()
	if c.RecvCounts == nil { // the total of an AllToAllV differs between ranks
		key.bytes = tuner.SizeClass(l.TotalLen())
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if template := p.templates[key]; template != nil {
		return template, nil
	}

	template, err := p.newTemplate(c, &key)
	if err != nil {
		return nil, err
	}
	if len(p.templates) >= p.capacity() {
		clear(p.templates)
	}
	p.templates[key] = template
	return template, nil
}

// newTemplate selects the algorithm and the reducer for c, whose key is given.
func (p *Planner) newTemplate(c *Call, key *templateKey) (*CompiledCall, error) {
	choice, err := p.cfg.Profile.Choose(p.query(key, c.Op))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	progs, err := p.programsFor(programKey{collective: c.Collective, algorithm: choice.Algorithm, root: key.root})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}

	template := &CompiledCall{
		Choice: choice,
		Job:    job.Job{Program: progs.push, Pull: progs.pull, Check: p.cfg.Check},
	}
	if c.Collective.Reduces() {
		template.UserOp = !slices.Contains(reduce.Ops(), c.Op.Base())
		if err := setReducer(&template.Job, c.Op, c.Type); err != nil {
			return nil, c.invalidf("%w", err)
		}
	}
	return template, nil
}

// query returns the tuner query for key. It must not depend on anything that differs between ranks.
func (p *Planner) query(key *templateKey, op reduce.Op) tuner.Query {
	q := p.cfg.Query
	q.Collective = key.collective
	q.Root = key.root
	q.Bytes = key.bytes
	q.Uneven = key.uneven
	q.Commutative = true // without an operator, no order is required
	if key.internal {
		q.RankOrder = false // internal reductions, such as that of a barrier, are exact in any order
	} else {
		q.Algorithm = p.cfg.Algorithms[key.collective]
	}
	if !key.collective.Reduces() {
		return q
	}

	q.Commutative = op.Commutative()
	q.Prescaled = key.prescaled
	elemSize := key.typ.Size()
	accumulatorSize := op.Accumulator(key.typ).Size()
	if accumulatorSize != elemSize { // as for the half types; see setReducer
		q.PartialBytes = q.Bytes / elemSize * accumulatorSize
	}
	return q
}

// setReducer sets the reducer and the wire datatype of j. Partial results and prescaled inputs are
// sent in the accumulator type, so that the result is rounded only once.
func setReducer(j *job.Job, op reduce.Op, t reduce.Type) error {
	var err error
	j.Reducer, err = op.Reducer(t)
	if err != nil {
		return err
	}

	accumulator := op.Accumulator(t)
	factor, prescaled := op.Factor() // 1 unless prescaled
	needsWire := prescaled || (accumulator != t && j.Program.Schedule.SendsPartialResults())
	if !needsWire {
		return nil
	}

	// The inputs are scaled when they are converted, so the job on the wire only has to combine them.
	wideReducer, err := op.Unscaled().Narrow().Reducer(accumulator)
	if err != nil {
		return err
	}
	j.Wire = &job.Wire{
		From:     t,
		To:       accumulator,
		Prescale: factor,
		Job:      &job.Job{Program: j.Program, Pull: j.Pull, Reducer: wideReducer},
	}
	return nil
}

// programKey identifies a compiled program. Programs do not depend on the message size.
type programKey struct {
	collective schedule.Collective
	algorithm  string
	root       int
}

// programs holds this rank's compiled steps. pull, if not nil, is the variant for non-shared
// buffers, in which ranks read their peers' results instead of writing to them.
type programs struct{ push, pull *program.Program }

// programsFor returns the programs for key, compiling them on first use.
func (p *Planner) programsFor(key programKey) (programs, error) {
	if cached, ok := p.programs[key]; ok {
		return cached, nil
	}

	shape := p.cfg.Query.Network.Shape(key.algorithm, key.root)
	push, err := p.compileProgram(key.collective, key.algorithm, shape)
	if err != nil {
		return programs{}, err
	}
	progs := programs{push: push}

	pullName := key.algorithm + "-pull"
	if slices.Contains(schedule.Names(key.collective), pullName) {
		progs.pull, err = p.compileProgram(key.collective, pullName, shape)
		if err != nil {
			return programs{}, err
		}
	}
	p.programs[key] = progs
	return progs, nil
}

func (p *Planner) compileProgram(c schedule.Collective, algorithm string, shape schedule.Shape) (*program.Program, error) {
	s, err := schedule.Lookup(c, algorithm, shape)
	if err != nil {
		return nil, err
	}
	return program.Compile(s, p.cfg.Rank)
}
