package doctor

import (
	"cmp"
	"math"
	"net"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/reduce"
)

// System describes a process and its host. Strings that cannot be determined are empty.
type System struct {
	Host        string      `json:"host"`
	Ringo       string      `json:"ringo"`
	Go          string      `json:"go"`
	Kernel      string      `json:"kernel"`
	CPU         string      `json:"cpu"`
	CPUs        int         `json:"cpus"`    // available to the process
	CPUSet      string      `json:"cpu_set"` // such as "0-7"
	SIMD        string      `json:"simd"`    // instruction set of the reduction kernels
	HugePages   string      `json:"transparent_huge_pages"`
	Limits      Limits      `json:"limits"`
	Interfaces  []Interface `json:"interfaces"`
	Environment []string    `json:"environment"` // without secrets
}

// Limits holds the resource limits of a process, in bytes except for Files. No limit is -1.
type Limits struct {
	Files        int64 `json:"open_files"`
	Locked       int64 `json:"locked_memory"`
	AddressSpace int64 `json:"address_space"`
	FileSize     int64 `json:"file_size"`
}

const unlimited = -1

// Interface is an address of a network interface that is up.
type Interface struct {
	Name      string       `json:"name"`
	Address   netip.Prefix `json:"address,omitzero"`
	Subnet    string       `json:"subnet,omitempty"` // a pseudonym, which replaces Address
	Alias     string       `json:"alias,omitempty"`  // a pseudonym of the address itself
	MTU       int          `json:"mtu"`
	Type      string       `json:"type,omitempty"` // Linux's DEVTYPE, such as "bridge"; a plain NIC has none
	NoCarrier bool         `json:"no_carrier,omitempty"`
	Selected  bool         `json:"selected,omitempty"` // by RINGO_NETWORK
}

func (i Interface) address() string { return cmp.Or(i.Alias, i.Address.Addr().String()) }

func (i Interface) subnet() string { return cmp.Or(i.Subnet, i.Address.Masked().String()) }

func inspectSystem() System {
	s := System{
		Ringo:     allreduce.Version,
		Go:        runtime.Version() + " " + runtime.GOOS + "/" + runtime.GOARCH,
		CPU:       bench.HostDevice().Info,
		CPUs:      runtime.NumCPU(),
		SIMD:      reduce.InstructionSet(),
		Kernel:    search("/proc/sys/kernel/osrelease", `(.+)`),
		CPUSet:    search("/proc/self/status", `Cpus_allowed_list:\s*(.+)`),
		HugePages: search("/sys/kernel/mm/transparent_hugepage/enabled", `\[(\w+)\]`),
		Limits: Limits{
			Files:        limit(unix.RLIMIT_NOFILE),
			Locked:       limit(unix.RLIMIT_MEMLOCK),
			AddressSpace: limit(unix.RLIMIT_AS),
			FileSize:     limit(unix.RLIMIT_FSIZE),
		},
		Interfaces:  interfaces(),
		Environment: bench.Environment(os.Environ()),
	}

	s.Host, _ = os.Hostname()
	if hostinfo.CanLockAllMemory() {
		s.Limits.Locked = unlimited
	}
	return s
}

// search returns the first submatch of pattern in a file, or "".
func search(path, pattern string) string {
	text, _ := os.ReadFile(path)
	if match := regexp.MustCompile(pattern).FindSubmatch(text); match != nil {
		return string(match[1])
	}
	return ""
}

func limit(resource int) int64 {
	var l unix.Rlimit
	err := unix.Getrlimit(resource, &l)
	if err != nil || l.Cur >= math.MaxInt64 {
		return unlimited
	}
	return int64(l.Cur)
}

func interfaces() (list []Interface) {
	all, _ := net.Interfaces()
	selected, _ := netif.On(env.Get("RINGO_NETWORK")) // Join reports the error
	for _, i := range all {
		if i.Flags&net.FlagUp == 0 {
			continue
		}
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			prefix, err := netip.ParsePrefix(a.String())
			if err != nil || !prefix.Addr().IsGlobalUnicast() {
				continue
			}
			list = append(list, Interface{
				Name:      i.Name,
				Address:   prefix,
				MTU:       i.MTU,
				Type:      search("/sys/class/net/"+i.Name+"/uevent", `DEVTYPE=(\w+)`),
				NoCarrier: i.Flags&net.FlagRunning == 0,
				Selected:  slices.Contains(selected, netif.Addr{Prefix: prefix, Device: i.Name}),
			})
		}
	}
	return list
}
