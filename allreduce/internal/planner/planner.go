// Package planner turns the arguments of a collective into a job that the pipeline can execute. It
// validates the arguments, asks the tuner for an algorithm and compiles this rank's steps. It caches
// what does not depend on the exact length, and performs no I/O.
package planner

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes a group. All fields except Rank, Protocols and the functions are the same on all ranks, so
// all ranks select the same algorithm.
type Config struct {
	Rank int
	// Query holds the fields of a tuner query that describe the group rather than the call.
	Query      tuner.Query
	Profile    *tuner.Profile
	Algorithms tuner.Selection
	// OnUnusable decides what happens if a call cannot use its entry of Algorithms. If OnUnusable is nil, the call
	// fails. Otherwise the call selects an algorithm automatically, and OnUnusable receives the error that the
	// call would have returned. It is not called if the algorithm does not exist for that kind of collective at
	// all. It must be nil on all ranks or on none.
	OnUnusable func(schedule.Collective, error)
	// Hosts lists the ranks of each host. They share memory if Query.Shared is set.
	Hosts [][]int
	// RingOrder is the order of the ranks around the ring, or nil for rank order.
	RingOrder []int
	// Protocols chooses the protocol of each call.
	Protocols pipeline.Selector
	// Check compares a peer's fingerprint with this rank's.
	Check job.CheckFunc
}

// A Planner compiles the calls of one rank. It is safe for concurrent use.
//
// It has two caches. A template serves all calls that have the same arguments and a similar length, called a
// size class. A program depends on fewer arguments, so many templates share one:
//
//	cache      holds                            depends on
//	templates  the algorithm and the reducer    the size class instead of the lengths (templateKey)
//	programs   this rank's compiled steps       the collective, algorithm and root (programKey)
type Planner struct {
	cfg        Config
	hasScripts bool // see pipeline.Selector.HasScripts

	// recent holds some of the templates, by templateKey.hash, so that most calls need neither a lock nor a map.
	recent [256]atomic.Pointer[template]

	// mu guards the maps below, whose values are immutable, and the caches in cfg.Query.Network.
	mu        sync.Mutex
	templates map[templateKey]*template
	programs  map[programKey]*program.Program
}

// A CompiledCall is a call that is ready to run. The zero value is the argument for a first [Planner.Compile]. It
// must not be copied.
type CompiledCall struct {
	Call Call
	// Choice is shared with other calls, and must not be modified.
	Choice *tuner.Choice
	// Job lacks only buffers and a sequence number.
	Job job.Job
	// Entry describes the call to the log.
	Entry record.Collective

	memory callMemory
}

// New returns a Planner with empty caches.
func New(cfg Config) *Planner {
	cfg.Hosts = tuner.SortHosts(cfg.Hosts, cfg.RingOrder)
	cfg.Query.Network = cfg.Profile.NewNetwork(&cfg.Query, cfg.Hosts, cfg.RingOrder)
	return &Planner{
		cfg:        cfg,
		hasScripts: cfg.Protocols.HasScripts(),
		templates:  map[templateKey]*template{},
		programs:   map[programKey]*program.Program{},
	}
}

// Compile compiles compiled.Call, whose counts it copies. It reuses the memory of compiled, so a call allocates only
// if it is the first of its size class. After an error, compiled.Choice is nil.
func (p *Planner) Compile(compiled *CompiledCall) error {
	c := &compiled.Call
	j := &compiled.Job
	compiled.Choice = nil
	if err := p.layout(&j.Layout, c, &compiled.memory.ends); err != nil {
		return err
	}
	lengths := lengthsOf(&j.Layout)
	t, err := p.template(c, &lengths)
	if err != nil {
		return err
	}

	compiled.memory.keepCounts(c)

	j.Program = t.program
	j.Reducer = t.reducer
	j.Check = p.cfg.Check
	j.Layout.Chunks = t.program.Schedule.Chunks
	j.Layout.Division = t.program.Schedule.Division
	j.SetWire(t.wire)
	if j.Wire != nil {
		j.Wire.Prescale, _ = c.Op.Factor()
	}
	j.Prepare()
	if err := c.checkLengths(&j.Layout, j.SourceLen, j.ResultLen); err != nil {
		return err
	}

	compiled.Choice = &t.choice
	j.Method = p.cfg.Protocols.Select(j)
	t.describe(&compiled.Entry, c, &lengths)
	compiled.Entry.PutFingerprint(&j.Fingerprint, 0)
	j.Hash = compiled.Entry.Hash
	return nil
}

// callMemory is the memory for the slices of a compiled call.
type callMemory struct {
	counts, recvCounts []int
	ends               blockEnds
}

// keepCounts replaces the counts of c with copies in m, because the caller may change them after the call.
func (m *callMemory) keepCounts(c *Call) {
	c.Counts = copyCounts(&m.counts, c.Counts)
	c.RecvCounts = copyCounts(&m.recvCounts, c.RecvCounts)
}

// copyCounts returns a copy of counts in *storage, or counts itself if that has no elements.
func copyCounts(storage *[]int, counts []int) []int {
	if len(counts) == 0 {
		return counts
	}
	*storage = append((*storage)[:0], counts...)
	return *storage
}

// A template holds what the calls with one templateKey have in common. Templates are cached because selecting
// an algorithm takes several times as long as running a small collective.
type template struct {
	key     templateKey
	choice  tuner.Choice
	program *program.Program
	reducer *reduce.Reducer
	wire    *job.Wire // without a factor

	withinHost bool           // see job.Method
	callsUser  bool           // the operator is user-defined
	role       *pipeline.Role // nil unless the short calls run as scripts

	record.Template
	hash uint64 // of its fingerprint
}

// templateKey identifies the calls that share an algorithm and a reducer.
type templateKey struct {
	bytes      int // a size class
	typ        reduce.Type
	root       int
	collective schedule.Collective
	prescaled  bool
	uneven     bool // the call has counts
	short      bool // no block has more than maxUnquantized bytes
	caller     wire.Caller
	op         reduce.Op // unscaled
}

// hash covers the fields of k that are cheap to hash.
func (k *templateKey) hash() uint8 {
	const golden = 0x9e3779b97f4a7c15 // 2⁶⁴/φ; the high bits of the product depend on all bits of the sum
	sum := uint64(k.bytes)<<16 + uint64(k.root)<<40 + uint64(k.typ)<<4 + uint64(k.collective)
	return uint8(sum * golden >> 56)
}

// maxTemplates limits the cached templates, which hold little but references.
const maxTemplates = 1024

// template returns the template for c, whose lengths are l.
func (p *Planner) template(c *Call, l *lengths) (*template, error) {
	root := 0
	if c.Collective.Rooted() {
		root = c.Root
	}
	bytes := 0
	if c.RecvCounts == nil { // the total of an AllToAllV differs between ranks
		bytes = tuner.SizeClass(l.total)
	}
	_, prescaled := c.Op.Factor()

	key := templateKey{
		bytes:      bytes,
		typ:        c.Type,
		root:       root,
		collective: c.Collective,
		prescaled:  prescaled,
		uneven:     c.Counts != nil,
		short:      l.longest <= maxUnquantized,
		caller:     c.Caller,
		op:         c.Op.Unscaled(),
	}
	recent := &p.recent[key.hash()]
	if t := recent.Load(); t != nil && t.key == key {
		return t, nil
	}
	t, err := p.lookupTemplate(c, key)
	if err == nil {
		recent.Store(t)
	}
	return t, err
}

// lookupTemplate returns the template for c, whose key is given. It creates it on first use.
func (p *Planner) lookupTemplate(c *Call, key templateKey) (*template, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.templates[key]; t != nil {
		return t, nil
	}

	t, err := p.newTemplate(c, &key)
	if err != nil {
		return nil, err
	}
	if len(p.templates) >= maxTemplates {
		clear(p.templates)
	}
	p.templates[key] = t
	return t, nil
}

// newTemplate selects the algorithm and the reducer for c, whose key is given.
func (p *Planner) newTemplate(c *Call, key *templateKey) (*template, error) {
	if err := p.Layout(new(schedule.Layout), c); err != nil { // only a valid call leaves a template
		return nil, err
	}

	wireType := p.wireType(key)
	choice, err := p.choose(p.query(key, wireType))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	t := &template{key: *key, choice: choice}
	t.program, err = p.program(programKey{collective: c.Collective, plan: choice.Plan, bruck: choice.Bruck, root: key.root})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}

	if c.Collective.Reduces() {
		if err := t.setReducer(c.Op, wireType); err != nil {
			return nil, c.invalidf("%w", err)
		}
	}

	t.withinHost = p.cfg.Protocols.RunsDirect(t.program, t.wire)
	t.callsUser = IsUserOp(c.Op)
	t.role = p.cfg.Protocols.RoleFor(t.program, t.reducer, t.wire, p.cfg.Check)

	t.Algorithm = choice.Algorithm
	t.Plan = t.describePlan()
	t.Fingerprint = c.fingerprint(t.program)
	t.Fingerprint.Put(t.Encoded[:])
	t.hash = t.Fingerprint.Hash()
	return t, nil
}

// choose selects the algorithm for q; see Config.OnUnusable.
func (p *Planner) choose(q tuner.Query) (tuner.Choice, error) {
	choice, unusable := p.cfg.Profile.Choose(q)
	if unusable == nil || p.cfg.OnUnusable == nil {
		return choice, unusable
	}

	exists := slices.Contains(tuner.AlgorithmsFor(q.Collective), q.Algorithm)
	q.Algorithm = tuner.Auto
	choice, err := p.cfg.Profile.Choose(q)
	if err == nil && exists {
		p.cfg.OnUnusable(q.Collective, unusable)
	}
	return choice, err
}

// query returns the tuner query for key. It must not depend on anything that differs between ranks.
func (p *Planner) query(key *templateKey, wireType reduce.Type) tuner.Query {
	q := p.cfg.Query
	q.Collective = key.collective
	q.Root = key.root
	q.Bytes = key.bytes
	q.Uneven = key.uneven
	q.Commutative = true // without an operator, no order is required
	if key.caller != wire.NoCaller {
		q.RankOrder = false // internal reductions, such as that of a barrier, are exact in any order
	} else {
		q.Algorithm = p.cfg.Algorithms[key.collective]
	}
	if !key.collective.Reduces() {
		return q
	}

	q.Commutative = key.op.Commutative()
	q.UserDefined = !hasBuiltInName(key.op)
	q.Exact = isExact(key.op, key.typ)
	q.Prescaled = key.prescaled
	switch {
	case wireType == reduce.Int8Block: // all messages have that type
		q.Bytes = quantizedBytes(key, q.Ranks)
	case wireType.Size() != key.typ.Size(): // as for the half types; see setReducer
		q.PartialBytes = q.Bytes / key.typ.Size() * wireType.Size()
	}
	return q
}

// programKey identifies a compiled program. Programs do not depend on the message size.
type programKey struct {
	collective schedule.Collective
	plan       string
	bruck      bool
	root       int
}

// program returns the program for key, compiling it on first use. The caller holds p.mu.
func (p *Planner) program(key programKey) (*program.Program, error) {
	if cached := p.programs[key]; cached != nil {
		return cached, nil
	}

	sched, err := schedule.Lookup(key.collective, key.plan, p.cfg.Query.Network.Shape(key.plan, key.root))
	if err != nil {
		return nil, err
	}
	var compiled *program.Program
	if key.bruck {
		compiled = program.CompileBruck(sched, p.cfg.Rank)
	} else {
		compiled, err = program.Compile(sched, p.cfg.Rank)
		if err != nil {
			return nil, err
		}
	}

	p.programs[key] = compiled
	return compiled, nil
}
