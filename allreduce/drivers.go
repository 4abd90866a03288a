package allreduce

import (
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
