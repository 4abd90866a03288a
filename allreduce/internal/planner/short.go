package planner

import (
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/pipeline"
)

// A ShortCall is a call that runs as a script. Unlike a [CompiledCall], it holds only a few numbers that depend on the lengths,
// so a new length costs little. The zero value is a call that cannot run. It must not be copied.
type ShortCall struct {
	Call Call
	// CanRun is set if Call is valid and short. Otherwise the following fields mean nothing.
	CanRun bool
	// CallsUser is set if the operator is user-defined.
	CallsUser bool

	// Script lacks only buffers and a sequence number.
	Script pipeline.Script
	// Entry describes the call to the log.
	Entry record.Collective

	memory callMemory
}

// HasScripts reports whether any call can run as a script.
func (p *Planner) HasScripts() bool { return p.hasScripts }

// CompileShort sets s from s.Call, whose counts it copies. If the call cannot run as a script, the caller uses
// [Planner.Compile], which also explains what is wrong with an invalid call.
func (p *Planner) CompileShort(s *ShortCall) {
	c := &s.Call
	s.CanRun = false
	if c.Counts != nil || c.RecvCounts != nil {
		s.memory.keepCounts(c)
	}

	var l lengths
	if !p.measure(&l, c, &s.memory.ends) || l.longest > pipeline.MaxShort {
		return
	}
	t, err := p.template(c, &l)
	if err != nil || t.role == nil {
		return
	}

	role := t.role
	l.source = l.ofBuffer(role.SourceBlocks, l.ends, p.cfg.Rank)
	l.result = l.ofBuffer(role.ResultBlocks, l.recvEnds, p.cfg.Rank)
	if (role.SourceBlocks > 0 && c.SrcLen != l.source) || (role.ResultBlocks > 0 && c.DstLen != l.result) {
		return
	}

	s.CanRun = true
	s.CallsUser = t.callsUser
	s.Script.Role = role
	s.Script.Source.Divide(l.source, role.SourceBlocks, l.longest, l.ends)
	s.Script.Result.Divide(l.result, role.ResultBlocks, l.longest, l.recvEnds)
	s.Script.Factor, _ = c.Op.Factor()
	t.describe(&s.Entry, c, &l)
}
