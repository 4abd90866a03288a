package allreduce

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
)

// programKey names a compiled plan of the group.
type programKey struct {
	collective schedule.Collective
	algorithm  string
	root       int
}

// programs are a plan compiled for this rank. pull is what takes its place where
// results of private buffers must be read instead of written; nil: the same.
type programs struct{ push, pull *program.Program }

// compiled returns the programs for key, made on first use.
func (g *Group) compiled(key programKey) (*programs, error) {
	if p := g.programs[key]; p != nil {
		return p, nil
	}
	p := &programs{}
	var err error
	if p.push, err = g.compile(key); err != nil {
		return nil, err
	}
	pull := key
	pull.algorithm += "-pull"
	if slices.Contains(schedule.Names(pull.collective), pull.algorithm) {
		if p.pull, err = g.compile(pull); err != nil {
			return nil, err
		}
	}
	g.programs[key] = p
	return p, nil
}

func (g *Group) compile(key programKey) (*program.Program, error) {
	s := schedule.Shape{Ranks: g.cfg.WorldSize, Root: key.root, Hosts: alongRing(g.links.hosts, g.cfg.RingOrder)}
	if key.algorithm == tuner.Ring || key.algorithm == tuner.Halving { // whose long messages go to neighbours
		s.Order = g.cfg.RingOrder
	}
	rule, err := schedule.Lookup(key.collective, key.algorithm, s)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSupported, err)
	}
	return program.Compile(rule, g.cfg.Rank)
}

// initialPeers are those with whom this rank is connected in Join; all others are when a program
// first needs them. Ranks that all share memory need none unless a plan of messages is asked for.
// The neighbours show a network that is down. Where another transport could take the place of
// messages' one, for all or none, Join tries all connections, or those at distances that
// are powers of two where there are too many.
func (g *Group) initialPeers(spare bool) (peers []int) {
	n, me := g.cfg.WorldSize, g.cfg.Rank
	if g.local != nil && len(g.local.Ranks) == n && (g.cfg.Algorithm == "auto" || g.cfg.Algorithm == tuner.Direct) {
		return nil
	}
	for d := 1; d < n && (d == 1 || spare); {
		peers = append(peers, (me+d)%n, (me+n-d)%n)
		if n <= program.MaxMeshRanks {
			d++
		} else {
			d *= 2
		}
	}
	slices.Sort(peers)
	return slices.DeleteFunc(slices.Compact(peers), func(rank int) bool { return rank == me })
}
