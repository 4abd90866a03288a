// Package cause names the conditions that the library warns of, so that "ringo doctor" can tell a fault
// from a property of the hardware without parsing messages. A warning carries its [Code] as an attribute:
//
//	log.Warn("cannot register a buffer", "cause", err, cause.Registration.Attr())
//
// A warning without one is reported as a note.
package cause

import (
	"errors"
	"log/slog"
)

// A Code identifies a condition. The values appear in logs and reports, and in docs/guides/doctor.md#findings.
type Code string

// The conditions that the library detects.
const (
	InvalidSetting  Code = "invalid-setting"  // a variable is unknown or malformed
	UnknownLocation Code = "unknown-location" // the rank's place in the cluster cannot be read

	TransportFallback Code = "transport-fallback" // a preferred transport is present but does not work
	SharedMemory      Code = "shared-memory"      // local ranks cannot share memory
	Registration      Code = "registration"       // host memory cannot be registered with a NIC
	PortDown          Code = "port-down"          // an RDMA port that the job needs is unusable
	CrossRail         Code = "cross-rail"         // a peer on another rail is reached through a distant NIC
	InterleavedSites  Code = "interleaved-sites"  // the ring crosses between sites more often than necessary
	UnlabeledSites    Code = "unlabeled-sites"    // only round trips show the sites, so reductions cannot follow them

	GPUMemory         Code = "gpu-memory"         // scratch memory or a stream cannot be created on the GPU
	GPUPinning        Code = "gpu-pinning"        // host memory cannot be pinned for copies to and from the GPU
	GPUIPC            Code = "gpu-ipc"            // GPU memory cannot be exported to the local ranks
	PeerAccessRefused Code = "peer-access"        // the driver does not map the memory of a local GPU
	PeerAccessCorrupt Code = "peer-access-data"   // a mapping of a local GPU fails the pattern test
	GPUDirectRefused  Code = "gpudirect"          // the NIC cannot register GPU memory
	GPUDirectDistance Code = "gpudirect-distance" // the NIC is too far from the GPU
	GPUDirectDisabled Code = "gpudirect-disabled" // the configuration turns GPUDirect RDMA off
	GPUDirectAbsent   Code = "gpudirect-absent"   // the GPU does not offer its memory to NICs
	GPUDirectCorrupt  Code = "gpudirect-data"     // the NIC registers GPU memory, but fails the pattern test
	GPUDirectUnknown  Code = "gpudirect-loopback" // the pattern test is impossible, because the NIC cannot reach itself
)

// Key is the key of the attribute that [Code.Attr] returns.
const Key = "code"

// Attr returns the log attribute for c.
func (c Code) Attr() slog.Attr { return slog.String(Key, string(c)) }

// Mark returns an error that wraps err and has the same text, and for which [Of] returns c. Use it where
// a condition is detected in one package and logged in another.
func (c Code) Mark(err error) error { return &markedError{error: err, code: c} }

// Of returns the code with which err or an error that it wraps was marked, or else fallback.
func Of(err error, fallback Code) Code {
	if marked, ok := errors.AsType[*markedError](err); ok {
		return marked.code
	}
	return fallback
}

type markedError struct {
	error
	code Code
}

func (e *markedError) Unwrap() error { return e.error }
