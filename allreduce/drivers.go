package allreduce

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// DefaultDrivers returns the transports that a nil Config.Drivers stands for, in order of preference:
// in-process, shared memory, RDMA and TCP.
func DefaultDrivers() []transport.Driver {
	return []transport.Driver{
		inproc.Local{},
		shm.New(shm.Config{}),
		verbs.New(verbs.Config{Control: tcp.New(tcp.Config{})}),
		tcp.New(tcp.Config{}),
	}
}

// selectDrivers validates drivers and restricts them to list, the value of RINGO_TRANSPORT.
func selectDrivers(drivers []transport.Driver, list string) ([]transport.Driver, error) {
	if drivers == nil {
		drivers = DefaultDrivers()
	}
	if len(drivers) == 0 {
		return nil, errs.Invalidf("Config.Drivers is empty; leave it nil to use the default transports")
	}
	var names []string
	for i, d := range drivers {
		switch {
		case d == nil:
			return nil, errs.Invalidf("Config.Drivers[%d] is nil", i)
		case slices.Contains(names, d.Name()):
			return nil, errs.Invalidf("Config.Drivers has two drivers named %q", d.Name())
		}
		names = append(names, d.Name())
	}
	if list == "" || list == "auto" {
		return drivers, nil
	}
	var selected []transport.Driver
	seen := map[int]bool{}
	for name := range strings.SplitSeq(list, ",") {
		if name = strings.TrimSpace(name); name == "rdma" {
			name = verbs.Name
		}
		i := slices.Index(names, name)
		if i < 0 {
			return nil, errs.Invalidf("RINGO_TRANSPORT=%s: this program has no transport %q; "+
				"want auto or a comma-separated list of %s",
				list, name, strings.Join(names, ", "))
		}
		if !seen[i] {
			seen[i] = true
			selected = append(selected, drivers[i])
		}
	}
	return selected, nil
}

// An openFailure records why a transport did not open on a rank.
type openFailure struct {
	Transport, Cause string
	// Absent is set if the host lacks the hardware or the operating system support, so that a
	// fallback is expected.
	Absent bool
}

func newOpenFailure(d transport.Driver, err error) openFailure {
	f := openFailure{Transport: d.Name(), Cause: err.Error(), Absent: errors.Is(err, transport.ErrNotSupported)}
	if h, ok := d.(transport.HardwareDriver); ok {
		f.Absent = !h.HasHardware()
	}
	return f
}

// warnOfFallbacks logs one warning for each transport that is preferred to the one in use, failed to
// open on some rank, and is not simply absent from all hosts.
func (g *Group) warnOfFallbacks() {
	for _, d := range g.cfg.Drivers {
		if d.Name() == g.links.messages {
			return
		}
		failed, present := -1, false
		var cause openFailure
		for rank := range g.members {
			f, ok := g.members[rank].failure(d.Name())
			present = present || !f.Absent
			if ok && (failed < 0 || cause.Absent && !f.Absent) {
				failed, cause = rank, f
			}
		}
		if failed >= 0 && present {
			g.cfg.Logger.Warn(fmt.Sprintf("transport %s is unavailable, falling back to %s", d.Name(), g.links.messages),
				"rank", failed, "host", g.members[failed].Host, "cause", cause.Cause)
		}
	}
}
