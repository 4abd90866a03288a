package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Script runs a short collective within a host. It does the same as [Runner.Run] for such a job, but needs no job.
type Script = intranode.Script

// A Role is the part of a Script that does not depend on the buffers and their lengths.
type Role = intranode.Role

// MaxShort is the length in bytes of the longest block in a Script.
const MaxShort = intranode.MaxShort

// HasScripts reports whether the whole group shares memory, without which RoleFor always returns nil.
func (s Selector) HasScripts() bool { return s.node != nil && !s.node.HasRemoteRanks }

// RoleFor returns this rank's role in the short calls with the program p, or nil if they do not run as scripts. The other
// arguments are as in [job.Job].
func (s Selector) RoleFor(p *program.Program, reducer *reduce.Reducer, wire *job.Wire, check job.CheckFunc) *Role {
	if !s.HasScripts() || !s.RunsDirect(p, wire) || !intranode.SuitsScript(p, wire) {
		return nil
	}
	return s.node.NewRole(p, reducer, wire, check)
}

// AdmitsScripts reports whether a script may begin, provided that no job is in flight. Otherwise the call must run as a job.
func (r *Runner) AdmitsScripts() bool { return r.devices.pending == nil && r.control.Aborted() == nil }

// Notify wakes the local ranks that wait for what [Script.Send] or [Script.Poll] has done.
func (r *Runner) Notify() { r.node.Notify() }
