package pipeline

import "github.com/ringo-ccl/ringo/pipeline/internal/intranode"

// A LocalGroup describes the ranks that share memory with this one. [New] takes it to run
// collectives in shared memory.
type LocalGroup = intranode.LocalGroup

// A Probe tests whether the ranks of a [LocalGroup] can read each other's memory with cross-memory
// attach.
type Probe = intranode.Probe

// ErrRootMismatch indicates that local ranks passed different roots to a collective.
var ErrRootMismatch = intranode.ErrRootMismatch
