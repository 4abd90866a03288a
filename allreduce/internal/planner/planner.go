// Package planner turns the arguments of a collective into a job that the pipeline can execute. It
// validates the arguments, asks the tuner for an algorithm, compiles this rank's steps and caches
// the result. It performs no I/O.
package planner

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes a group. All fields except Rank and Check are the same on all ranks, so all ranks
// select the same algorithm.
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
	// Check compares a peer's fingerprint with this rank's.
	Check func(peer int, own, theirs []byte) error
}

// A Planner compiles and caches the calls of one rank. Only Layout is safe for concurrent use.
type Planner struct {
	cfg       Config
	programs  map[programKey]programs
	templates map[templateKey]*CompiledCall
	cache     map[uint64][]*CompiledCall // by Call.hash
	numCached int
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
	// UserOp reports whether the job calls a user-defined operator.
	UserOp bool
}

// New returns a Planner with empty caches.
func New(cfg Config) *Planner {
	cfg.Hosts = sortHosts(cfg.Hosts, cfg.RingOrder)
	cfg.Query.Network = cfg.Profile.NewNetwork(&cfg.Query, cfg.Hosts, cfg.RingOrder)
	return &Planner{
		cfg:       cfg,
		programs:  map[programKey]programs{},
		templates: map[templateKey]*CompiledCall{},
		cache:     map[uint64][]*CompiledCall{},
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
	return slices.SortedFunc(slices.Values(hosts), func(a, b []int) int { return position[a[0]] - position[b[0]] })
}

// maxBucket limits the cached calls per hash value, such as those that differ only in the operator.
const maxBucket = 8

// capacity returns the number of calls to cache. The size of each grows with the world size.
func (p *Planner) capacity() int { return min(max(32768/p.cfg.Query.Ranks, 64), 512) }

// Lookup returns the cached form of c, compiling it if necessary. It does not retain c.
func (p *Planner) Lookup(c *Call) (*CompiledCall, error) {
	h := c.hash()
	for _, compiled := range p.cache[h] {
		if compiled.Call.Equal(c) {
			return compiled, nil
		}
	}
	compiled, err := p.Compile(c)
	if err != nil {
		return nil, err
	}
	if p.numCached >= p.capacity() {
		p.evict()
	}
	bucket := p.cache[h]
	if len(bucket) == maxBucket {
		bucket = slices.Delete(bucket, 0, 1)
		p.numCached--
	}
	p.cache[h] = append(bucket, compiled)
	p.numCached++
	return compiled, nil
}

// evict removes a random bucket. Unlike LRU eviction, this tolerates cyclic access.
func (p *Planner) evict() {
	for h, bucket := range p.cache {
		p.numCached -= len(bucket)
		delete(p.cache, h)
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
	compiled := new(*template)
	compiled.Call = *c
	compiled.Call.Counts, compiled.Call.RecvCounts = slices.Clone(c.Counts), slices.Clone(c.RecvCounts)
	j := &compiled.Job
	j.Layout = layout
	j.Layout.Chunks = j.Program.Schedule.Chunks
	if j.Wire != nil {
		j.Wire = new(*j.Wire)
		j.Wire.Job = new(*j.Wire.Job)
		if factor, prescaled := c.Op.Factor(); prescaled {
			j.Wire.Prescale = factor
		}
	}
	j.Prepare(pipeline.MaxEagerSize)
	compiled.Fingerprint = c.fingerprint(j)
	compiled.Fingerprint.Put(j.Fingerprint[:])
	return compiled, nil
}

// templateKey identifies the calls that share an algorithm and a reducer.
type templateKey struct {
	typ                         reduce.Type
	op                          reduce.Op // unscaled
	root, bytes                 int       // bytes is a size class
	collective                  schedule.Collective
	prescaled, uneven, internal bool
}

// template returns the parts of a CompiledCall that do not depend on the exact length. They are
// cached, because selecting an algorithm takes several times as long as a small collective.
func (p *Planner) template(c *Call, l *schedule.Layout) (*CompiledCall, error) {
	key := templateKey{
		typ: c.Type, op: c.Op.Unscaled(), root: l.Root, collective: c.Collective,
		uneven: c.Counts != nil, internal: c.Caller != "",
	}
	_, key.prescaled = c.Op.Factor()
	if c.RecvCounts == nil { // the total of an AllToAllV differs between ranks
		key.bytes = tuner.SizeClass(l.TotalLen())
	}
	if t := p.templates[key]; t != nil {
		return t, nil
	}
	choice, err := p.cfg.Profile.Choose(p.query(&key, c.Op))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	progs, err := p.programsFor(programKey{c.Collective, choice.Algorithm, l.Root})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	t := &CompiledCall{Choice: choice, Job: job.Job{Program: progs.push, Pull: progs.pull, Check: p.cfg.Check}}
	if c.Collective.Reduces() {
		t.UserOp = !slices.Contains(reduce.Ops(), c.Op.Base())
		if err := setReducer(&t.Job, c.Op, c.Type); err != nil {
			return nil, c.invalidf("%w", err)
		}
	}
	if len(p.templates) >= p.capacity() {
		clear(p.templates)
	}
	p.templates[key] = t
	return t, nil
}

// query returns the tuner query for k. It must not depend on anything that differs between ranks.
func (p *Planner) query(k *templateKey, op reduce.Op) tuner.Query {
	q := p.cfg.Query
	q.Collective, q.Root, q.Bytes, q.Commutative, q.Uneven = k.collective, k.root, k.bytes, true, k.uneven
	if !k.internal {
		q.Algorithm = p.cfg.Algorithms[k.collective]
	}
	if k.collective.Reduces() {
		q.Commutative = op.Commutative()
		if wide := op.Accumulator(k.typ).Size(); wide != k.typ.Size() {
			q.PartialBytes, q.Prescaled = q.Bytes/k.typ.Size()*wide, k.prescaled
		}
	}
	return q
}

// setReducer sets the reducer and the wire datatype of j. Partial results and prescaled inputs are
// sent in the accumulator type, so that the result is rounded only once.
func setReducer(j *job.Job, op reduce.Op, t reduce.Type) (err error) {
	if j.Reducer, err = op.Reducer(t); err != nil {
		return err
	}
	accumulator := op.Accumulator(t)
	factor, prescaled := op.Factor()
	if !prescaled {
		if accumulator == t || !j.Program.Schedule.SendsPartialResults() {
			return nil
		}
		factor = 1
	}
	wide := &job.Job{Program: j.Program, Pull: j.Pull}
	wide.Reducer, err = op.Unscaled().Narrow().Reducer(accumulator)
	j.Wire = &job.Wire{From: t, To: accumulator, Prescale: factor, Job: wide}
	return err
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
func (p *Planner) programsFor(key programKey) (progs programs, err error) {
	if progs, ok := p.programs[key]; ok {
		return progs, nil
	}
	shape := p.cfg.Query.Network.Shape(key.algorithm, key.root)
	compile := func(name string) (*program.Program, error) {
		s, err := schedule.Lookup(key.collective, name, shape)
		if err != nil {
			return nil, err
		}
		return program.Compile(s, p.cfg.Rank)
	}
	progs.push, err = compile(key.algorithm)
	if pull := key.algorithm + "-pull"; err == nil && slices.Contains(schedule.Names(key.collective), pull) {
		progs.pull, err = compile(pull)
	}
	if err == nil {
		p.programs[key] = progs
	}
	return progs, err
}
