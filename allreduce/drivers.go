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
	names, err := driverNames(drivers)
	if err != nil {
		return nil, err
	}
	if list == "" || list == "auto" {
		return drivers, nil
	}

	// The order of list becomes the order of preference.
	var selected []transport.Driver
	seen := map[string]bool{}
	for field := range strings.SplitSeq(list, ",") {
		name := strings.TrimSpace(field)
		if name == "rdma" {
			name = verbs.Name
		}
		i := slices.Index(names, name)
		if i < 0 {
			return nil, errs.Invalidf("RINGO_TRANSPORT=%q: this program has no transport %q; "+
				"want auto or a comma-separated list of %s",
				list, name, strings.Join(names, ", "))
		}
		if !seen[name] {
			seen[name] = true
			selected = append(selected, drivers[i])
		}
	}
	return selected, nil
}

// selectBeaconDrivers returns the drivers that may carry the control channel, through which ranks ping each
// other and pass on failures without the store. The best come first: TCP, then the driver with which RDMA sets
// up its connections, then the Unix socket of the shared memory driver. It returns nil if all ranks are in this
// process.
func (c *Config) selectBeaconDrivers(allowed []transport.Driver) []transport.Driver {
	opensStore := c.Store == nil && c.launch.Store != ""
	if oneProcess := !opensStore && (c.Store == nil || c.Store.InProcess()); oneProcess {
		return nil
	}

	var network, control, local []transport.Driver
	for _, d := range allowed {
		switch d.Name() {
		case tcp.Name:
			network = append(network, d)
		case shm.Name:
			local = append(local, d)
		}

		switch d := d.(type) {
		case *tcp.Driver, *shm.Driver, inproc.Local, *inproc.Network:
		case *verbs.Driver:
			if d.Control() != nil {
				control = append(control, d.Control())
			}
		default: // a custom transport cannot carry the channel, but TCP works if the ranks reach the store with it
			if opensStore {
				control = append(control, tcp.New(tcp.Config{Network: c.launch.Network}))
			}
		}
	}
	return slices.Concat(network, control, local)
}

// driverNames validates the value of Config.Drivers and returns the name of each driver.
func driverNames(drivers []transport.Driver) ([]string, error) {
	if len(drivers) == 0 {
		return nil, errs.Invalidf("Config.Drivers is empty; leave it nil to use the default transports")
	}

	var names []string
	for i, driver := range drivers {
		if driver == nil {
			return nil, errs.Invalidf("Config.Drivers[%d] is nil", i)
		}
		if slices.Contains(names, driver.Name()) {
			return nil, errs.Invalidf("Config.Drivers has two drivers named %q", driver.Name())
		}
		names = append(names, driver.Name())
	}
	return names, nil
}

// selectedNetwork returns the network that a TCP driver is configured to listen on, or "". The embedded
// store follows that choice.
func selectedNetwork(drivers []transport.Driver) string {
	for _, d := range drivers {
		// A wrapper that embeds a *tcp.Driver has this method too.
		restricted, ok := d.(interface{ Network() string })
		if ok && d.Name() == tcp.Name {
			return restricted.Network()
		}
	}
	return ""
}
