package launch

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/jobstore"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/remote"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
)

// hostOptions holds the flags of "ringo run" that concern other hosts.
type hostOptions struct {
	layout  remote.Layout // once the options are complete, exactly the slots that the job can use
	lists   []string      // the values of --hosts
	perHost int           // the value of --nproc-per-node, or 0
	ssh     string
	exports []string // as NAME=VALUE
}

func (o *hostOptions) addFlags(f *cli.Flags) {
	f.Add("H", "hosts", "LIST", "", "run on these hosts, as in a,b:4,user@c; each has one slot unless it says :N",
		o.addHosts, cli.NoCompletion)
	f.Add("", "hostfile", "FILE", "", `read the hosts from FILE, with lines such as "a slots=4"`,
		cli.Into(&o.layout, readHostfile), cli.Files)
	f.Add("", "nproc-per-node", "N", "", "launch N processes on each host; overrides its slots",
		cli.Into(&o.perHost, parsePerHost), cli.NoCompletion)
	f.Add("x", "export", "NAME[=VALUE]", "", "pass an environment variable to all ranks; may be repeated", o.export, cli.NoCompletion)
	f.Add("", "ssh", "COMMAND", "ssh", `log in with this command, as in "ssh -p 2222"`, cli.Into(&o.ssh, cli.String), cli.NoCompletion)
}

// addHosts handles one --hosts flag. As under mpirun, several add up.
func (o *hostOptions) addHosts(list string) (err error) {
	o.lists = append(o.lists, list)
	o.layout, err = remote.ParseHosts(strings.Join(o.lists, ","))
	return err
}

// parsePerHost parses the value of --nproc-per-node. torchrun also accepts auto, cpu and gpu, but the slots must
// be known before ringo connects to any host.
func parsePerHost(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > ranks.Max {
		return 0, fmt.Errorf("want a number from 1 to %d, such as that of each host's GPUs", ranks.Max)
	}
	return n, nil
}

// setSlots gives each host n slots. Without hosts, the job has only this one.
func (o *hostOptions) setSlots(n int) {
	if o.layout == nil {
		o.layout = remote.Layout{{Name: "localhost"}}
	}
	for i := range o.layout {
		o.layout[i].Slots = n
	}
}

func readHostfile(path string) (remote.Layout, error) {
	content, err := text.ReadFile(path, input.Description)
	if err != nil {
		return nil, err
	}
	return remote.ParseHostfile(string(content))
}

// export handles one -x flag.
func (o *hostOptions) export(text string) error {
	name, value, hasValue := strings.Cut(text, "=")
	if name == "" {
		return errors.New("want NAME or NAME=VALUE")
	}
	if !hasValue {
		var isSet bool
		if value, isSet = os.LookupEnv(name); !isSet {
			return fmt.Errorf("%s is not set; export it, or give NAME=VALUE", name)
		}
	}

	o.exports = append(o.exports, name+"="+value)

	// The launcher and the ranks must agree on the store, the credentials, the spares and the timeout. The
	// launcher's host may lack the network of the ranks, however.
	if strings.HasPrefix(name, "RINGO_") && name != "RINGO_NETWORK" {
		return os.Setenv(name, value)
	}
	return nil
}

// usesSSH reports whether any rank runs on another host.
func (o *hostOptions) usesSSH() bool {
	return slices.ContainsFunc(o.layout, func(e remote.Entry) bool { return !e.IsLocal() })
}

// notForwarded lists the RINGO_* variables whose values are right only for one host or process.
//
// Each host takes RINGO_ADVERTISE from its own login environment. The launcher cannot derive it from the name
// in --hosts, which may be an alias of ~/.ssh/config. Nor can it use the address at which the store sees the
// host. That may belong to a gateway that all hosts share, although they reach each other at their private
// addresses.
var notForwarded = []string{"RINGO_ADVERTISE", "RINGO_NODE", "RINGO_PLACE", notify.Variable}

// forwardedVariables returns the part of this process's environment that remote ranks receive without -x.
func forwardedVariables() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return !strings.HasPrefix(name, "RINGO_") || slices.Contains(notForwarded, name)
	})
}

// connectionTimeout returns how long ranks may run without a sign of the launcher. It is twice the peer
// timeout, so that the launcher tolerates every outage that the ranks do.
func connectionTimeout() (time.Duration, error) {
	const defaultPeerTimeout = 10 * time.Second // of allreduce.Config
	peerTimeout, err := env.Duration("RINGO_PEER_TIMEOUT")
	if err != nil {
		return 0, cli.Usagef("%w", err)
	}
	if peerTimeout <= 0 { // Join reports "none"
		peerTimeout = defaultPeerTimeout
	}
	return 2 * peerTimeout, nil
}

// A cluster is the hosts of a job and its rendezvous store. It knows the environment of each rank.
type cluster struct {
	*runOptions
	store *jobstore.Store
	hosts *remote.Hosts // nil if all ranks run on this host

	localStoreAddr         string // at which local ranks reach the store; "" if the store's variables say
	masterAddr, masterPort string // for PyTorch's own store, on the host of rank 0
}

// openCluster starts the store and prepares the hosts for running program.
func (o *runOptions) openCluster(program string) (*cluster, error) {
	open := jobstore.Open
	if o.usesSSH() {
		open = jobstore.OpenForHosts
	}
	store, err := open("ringo")
	if err != nil {
		return nil, err
	}

	c := &cluster{runOptions: o, store: store, masterAddr: "127.0.0.1"}
	c.masterPort, err = remote.FreePort()
	if err == nil && o.usesSSH() {
		err = c.connect(program)
	}
	if err != nil {
		store.Close()
		return nil, err
	}
	return c, nil
}

func (c *cluster) connect(program string) error {
	timeout, err := connectionTimeout()
	if err != nil {
		return err
	}
	hostname, err := os.Hostname()
	if err != nil {
		return err
	}

	c.hosts, err = remote.Connect(c.layout, c.processes(), remote.Config{
		SSH:         c.ssh,
		Program:     program,
		Env:         slices.Concat(forwardedVariables(), c.exports, c.store.Variables()),
		StoreAddrs:  c.store.Addrs(),
		ServesStore: !c.store.IsExternal(),
		Timeout:     timeout,
		Grace:       c.grace,
	})
	if err != nil {
		return err
	}
	c.reportOtherDirectories()

	// A rank prefers the network over which it has reached the store, so local ranks use a remote one's.
	hosts := c.hosts.All()
	elsewhere := slices.IndexFunc(hosts, func(h *remote.Host) bool { return !isLoopback(h.Address) })
	c.localStoreAddr = hosts[max(elsewhere, 0)].StoreAddr

	first := c.hosts.Of(0)
	if first != nil {
		c.masterPort = first.FreePort
	}
	switch {
	case first != nil && !isLoopback(first.Address):
		c.masterAddr = first.Address
	case c.store.IsExternal():
		c.masterAddr = hostname
	default:
		c.masterAddr, _, _ = net.SplitHostPort(c.localStoreAddr) // a host has connected to it
	}
	return nil
}

// isLoopback reports whether the Address of a remote.Host shows that it is this one, reached over ssh.
func isLoopback(address string) bool { return net.ParseIP(address).IsLoopback() }

// reportOtherDirectories says where the ranks run on the hosts that lack the working directory.
func (c *cluster) reportOtherDirectories() {
	dir, _ := os.Getwd() // remote.Connect has checked it
	var others []string
	for _, h := range c.hosts.All() {
		if h.Dir != dir {
			others = append(others, h.Name)
		}
	}
	if len(others) > 0 {
		fmt.Fprintf(os.Stderr, "ringo: %s is missing on %s, so the ranks there run in the home directory\n", dir, strings.Join(others, ", "))
	}
}

func (c *cluster) close() {
	if c.hosts != nil {
		c.hosts.Close()
	}
	c.store.Close()
}

// remote returns the other hosts, or nil if there are none.
func (c *cluster) remote() ranks.Remote {
	if c.hosts == nil {
		return nil // not a nil *remote.Hosts
	}
	return c.hosts
}

// startWatchdog starts the watchdog of the local ranks. "ringo status" finds a job in the environment of one
// of its ranks. This host may have none, so the watchdog gets such an environment too.
func (c *cluster) startWatchdog() (*ranks.Watchdog, error) {
	if c.hosts == nil {
		return ranks.StartWatchdog()
	}
	return ranks.StartWatchdog(c.environmentOn(nil, 0)...)
}

// environment returns the variables of rank. A remote rank gets them in addition to those of its host.
func (c *cluster) environment(rank int) []string {
	if c.hosts == nil {
		return c.environmentOn(nil, rank)
	}
	return c.environmentOn(c.hosts.Of(rank), rank)
}

// environmentOn returns the variables of rank for the given host, which is nil for this one.
func (c *cluster) environmentOn(host *remote.Host, rank int) []string {
	size := max(c.processes(), rank+1) // an added rank is the last of a larger group
	layout := c.layout.Prefix(size)
	index, localRank := layout.Locate(rank)
	position := jobstore.Position{Rank: rank, Size: size, LocalRank: localRank, LocalSize: layout[index].Slots}

	var variables []string
	storeAddr := c.localStoreAddr
	if host != nil {
		storeAddr = host.StoreAddr
	} else {
		variables = slices.Concat(os.Environ(), c.exports, c.store.Variables())
	}

	if storeAddr != "" {
		variables = append(variables, jobstore.AddressVariable(storeAddr))
	}
	if c.spares > 0 || env.Get("RINGO_SPARES") != "" {
		variables = append(variables, "RINGO_SPARES="+strconv.Itoa(c.spares))
	}
	return slices.Concat(variables, position.Variables(), c.torchrunVariables(position))
}

// torchrunVariables returns torchrun's environment for a rank. Programs that also use
// torch.distributed need it.
func (c *cluster) torchrunVariables(p jobstore.Position) []string {
	return []string{
		"RANK=" + strconv.Itoa(p.Rank),
		"WORLD_SIZE=" + strconv.Itoa(p.Size),
		"LOCAL_RANK=" + strconv.Itoa(p.LocalRank),
		"LOCAL_WORLD_SIZE=" + strconv.Itoa(p.LocalSize),
		"MASTER_ADDR=" + c.masterAddr,
		"MASTER_PORT=" + c.masterPort,
	}
}
