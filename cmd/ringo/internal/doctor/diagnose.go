package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/transport"
)

// diagnose replaces the findings with those that follow from the observations. Problems come first.
func (r *Report) diagnose() {
	r.Findings = []Finding{}
	r.checkCompleteness()
	r.checkPaths()
	rankChecks := []func(*Rank){
		r.checkSteps, r.checkLinks, r.checkIsolation, r.checkECC, r.checkPorts, r.checkCounters,
		r.checkLog, r.checkLimits, r.checkVariables, r.checkGPU,
	}
	for _, check := range rankChecks {
		for i := range r.Ranks {
			check(&r.Ranks[i])
		}
	}
	r.checkNVLinks()
	r.checkUniformity()
	r.checkMTUs()
	r.checkUnusedNetworks()
	r.checkSharing()
	r.checkProfile()
	r.checkComparison()

	slices.SortStableFunc(r.Findings, problemsFirst)
}

func problemsFirst(a, b Finding) int {
	switch {
	case a.Problem == b.Problem:
		return 0
	case a.Problem:
		return -1
	default:
		return 1
	}
}

// add records a finding, or adds the ranks to an equal one.
func (r *Report) add(code cause.Code, text, fix string, ranks ...int) {
	i := slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Cause == code && f.Text == text })
	if i < 0 {
		i = len(r.Findings)
		r.Findings = append(r.Findings, Finding{Cause: code, Problem: isProblem[code], Text: text, Fix: fix})
	}

	f := &r.Findings[i]
	f.Ranks = append(f.Ranks, ranks...)
	slices.Sort(f.Ranks)
	f.Ranks = slices.Compact(f.Ranks)
}

// A class is a set of ranks that have the same value of some property.
type class struct {
	value string
	first *Rank
	ranks []int
}

// classify groups the ranks by a property, in order of appearance. It skips empty values.
func (r *Report) classify(property func(*Rank) string) (classes []class) {
	index := map[string]int{}
	for i := range r.Ranks {
		k := &r.Ranks[i]
		value := property(k)
		if value == "" {
			continue
		}

		if _, ok := index[value]; !ok {
			index[value] = len(classes)
			classes = append(classes, class{value: value, first: k})
		}
		c := &classes[index[value]]
		c.ranks = append(c.ranks, k.Rank)
	}
	return classes
}

func (r *Report) numHosts() int { return len(r.classify(func(k *Rank) string { return k.Host })) }

// compare adds a finding for the ranks whose property differs from the most common value.
func (r *Report) compare(code cause.Code, name, fix string, property func(*Rank) string) {
	classes := r.classify(func(k *Rank) string {
		if !k.Inspected && !k.Done { // it has ended before it could tell
			return ""
		}
		return property(k)
	})
	if len(classes) < 2 {
		return
	}

	slices.SortStableFunc(classes, func(a, b class) int { return len(b.ranks) - len(a.ranks) })
	usual := classes[0]
	for _, c := range classes[1:] {
		text := fmt.Sprintf("%s is %s, but %s on %s", name, c.value, usual.value, r.formatRanks(usual.ranks))
		r.add(code, text, fix, c.ranks...)
	}
}

// find returns the observations of a rank, or nil if it never reported.
func (r *Report) find(rank int) *Rank {
	i, found := slices.BinarySearchFunc(r.Ranks, rank, func(k Rank, rank int) int { return k.Rank - rank })
	if !found {
		return nil
	}
	return &r.Ranks[i]
}

func (r *Report) checkCompleteness() {
	if r.Interrupted {
		r.add(interrupted, "the checks were interrupted", "if you did not stop them, look for the cause in the launcher's output", 0)
	}

	var missing []int
	for rank := range r.WorldSize {
		if k := r.find(rank); k == nil {
			missing = append(missing, rank)
		} else if !k.Done && !r.Interrupted {
			r.add(rankMissing, "did not finish the checks", "look for a crash or an out-of-memory kill in its output and in dmesg", rank)
		}
	}

	if missing != nil && !r.Local {
		r.add(rankMissing, "never reached the rendezvous store",
			"check that the launcher started it; if so, its own output has the cause", missing...)
	}
}

const (
	troubleshooting = "see docs/guides/troubleshooting.md in Ringo's archive or source"
	checkDriver     = "check nvidia-smi and look for Xid errors in dmesg; --device cpu skips the GPUs"
)

// stepFixes holds general advice. The library's errors usually include a more specific fix.
var stepFixes = map[string]string{
	stepLauncher: "correct the variables that the error names; see docs/guides/launching.md in Ringo's archive or source",
	stepRDMA:     "correct or unset the variable that the error names; ringo devices lists the ports",
	stepDriver:   checkDriver,
	stepGPU:      checkDriver,
	stepGPUTest:  checkDriver,
	stepStore:    "follow the error's advice; all ranks need the same RINGO_STORE, RINGO_TOKEN and RINGO_JOB, and an open port",
	stepJoin:     "correct what the error names; if it names a peer, compare the settings and check the firewall; " + troubleshooting,
	stepHostTest: "check the rank and link that the error names, or raise --timeout; " + troubleshooting,
	stepPaths:    "pass --full to all ranks; check rank 0's output and the connection to the store",
	stepReport:   "check rank 0's output and the connection to the store",
}

func (r *Report) checkSteps(k *Rank) {
	for _, f := range k.Failures {
		if r.Interrupted && (f.Step == stepPaths || f.Step == stepReport) {
			continue
		}

		// Without the rank in the text, ranks with the same error share one finding.
		reason := strings.TrimPrefix(f.Error, fmt.Sprintf("join as rank %d of %d: ", k.Rank, r.WorldSize))
		r.add(stepFailed, "cannot "+f.Step+": "+reason, cmp.Or(stepFixes[f.Step], troubleshooting), k.Rank)
	}

	for _, t := range k.Tests {
		if t.Wrong == 0 {
			continue
		}
		text := fmt.Sprintf("collectives on %v gave wrong results", t)
		if t.GPU && k.GPUPath == gpuDirect {
			r.add(wrongResults, text+" with GPUDirect RDMA",
				"disable PCI ACS and the IOMMU, or turn GPUDirect RDMA off with RINGO_NET_GDR_LEVEL=LOC", k.Rank)
		} else {
			r.add(wrongResults, text, "check the hosts for memory errors, and report a bug with the JSON file", k.Rank)
		}
	}
}

// gpuDirect is the GPUPath of GPUDirect RDMA.
const gpuDirect = "direct"

func (r *Report) checkLimits(k *Rank) {
	// Collectives and Send each connect to every peer, and a rank may also serve the store.
	filesNeeded := int64(256 + 4*r.WorldSize)
	if l := k.Limits.Files; l != unlimited && l < filesNeeded {
		r.add(limitTooLow, fmt.Sprintf("open files are limited to %d, but this job may need %d", l, filesNeeded),
			"run ulimit -n 65536, or set LimitNOFILE in the launcher's systemd unit", k.Rank)
	}
	if l := k.Limits.Locked; l != unlimited && len(k.rails()) > 0 {
		const enoughToLock = 1 << 30 // a limit of this size or more gets only a note
		code := limitFinite
		if l < enoughToLock {
			code = limitTooLow
		}
		r.add(code, "locked memory is limited to "+formatLimit(l)+", and RDMA locks every registered buffer",
			"run ulimit -l unlimited, set LimitMEMLOCK=infinity for slurmd, or pass --ulimit memlock=-1 to Docker", k.Rank)
	}

	if l := k.Limits.AddressSpace; l != unlimited {
		r.add(limitFinite, "address space is limited to "+formatLimit(l)+", and each rank maps its local peers' buffers",
			"run ulimit -v unlimited", k.Rank)
	}
	if l := k.Limits.FileSize; l != unlimited {
		r.add(limitFinite, "file size is limited to "+formatLimit(l)+", which also limits shared memory",
			"run ulimit -f unlimited", k.Rank)
	}
	if k.HugePages == "never" {
		r.add(noHugePages, "transparent huge pages are disabled, which slows down large collectives",
			"write madvise to /sys/kernel/mm/transparent_hugepage/enabled", k.Rank)
	}
}

// getenv returns the value of one of the rank's environment variables, or "" if it is not set.
func (k *Rank) getenv(name string) string {
	for _, assignment := range k.Environment {
		if value, ok := strings.CutPrefix(assignment, name+"="); ok {
			return value
		}
	}
	return ""
}

// checkVariables finds settings that the cluster provides for NCCL but not for Ringo.
func (r *Report) checkVariables(k *Rank) {
	for _, v := range env.Variables {
		nccl := strings.Replace(v.Name, "RINGO_", "NCCL_", 1)
		if v.Name == "RINGO_NETWORK" {
			nccl = "NCCL_SOCKET_IFNAME"
		}
		readByRingo := nccl == "NCCL_TOPO_FILE"
		if k.getenv(nccl) != "" && k.getenv(v.Name) == "" && !readByRingo {
			r.add(ncclVariable, nccl+" is set, but "+v.Name+" is not", "set "+v.Name+" if the cluster needs this setting", k.Rank)
		}
	}
}

// checkUniformity finds ranks that differ from the others. The slowest one limits every collective.
func (r *Report) checkUniformity() {
	r.compare(versionMismatch, "Ringo's version", "deploy the same binary on all hosts", func(k *Rank) string { return k.Ringo })
	r.compare(softwareDiffers, "the kernel", "install the same one on all hosts", func(k *Rank) string { return k.Kernel })
	r.compare(softwareDiffers, "the NVIDIA driver", "install the same one on all hosts", (*Rank).formatDriver)
	r.compare(softwareDiffers, "the NIC firmware", "install the same one on all NICs", func(k *Rank) string { return k.port().Firmware })
	r.compare(capacityMismatch, "RDMA capacity", "repair the ports that are down or slow, or select equal ones with RINGO_IB_HCA",
		(*Rank).formatRails)
	r.compare(gpuMissing, "a GPU", "give every rank a GPU, or pass --device cpu", (*Rank).gpuPresence)
}

// checkMTUs compares the RDMA ports, and the interfaces on each subnet that the job may depend on.
func (r *Report) checkMTUs() {
	const fix = "set the same MTU on all hosts and switches, as in ip link set dev eth0 mtu 9000"
	r.compare(mtuMismatch, "the smallest RDMA MTU", fix, (*Rank).smallestRDMAMTU)
	for _, subnet := range r.subnetsInUse() {
		r.compare(mtuMismatch, "the MTU on "+subnet, fix, func(k *Rank) string { return k.mtuOn(subnet) })
	}
}

// subnetsInUse returns the subnets of the interfaces that the ranks use. For a rank that could not
// join, it includes all of them.
func (r *Report) subnetsInUse() []string {
	subnets := map[string]bool{}
	for _, k := range r.Ranks {
		joinFailed := k.Transport == ""
		for _, i := range k.Interfaces {
			if k.uses(i) || joinFailed {
				subnets[i.subnet()] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(subnets))
}

// smallestRDMAMTU returns the smallest MTU of the rank's rails, or "" if it has none.
func (k *Rank) smallestRDMAMTU() string {
	rails := k.rails()
	if len(rails) == 0 {
		return ""
	}
	smallest := slices.MinFunc(rails, func(a, b topo.Port) int { return a.MTU - b.MTU })
	return strconv.Itoa(smallest.MTU)
}

// mtuOn returns the MTU of the rank's first interface on subnet, or "" if it has none.
func (k *Rank) mtuOn(subnet string) string {
	for _, i := range k.Interfaces {
		if i.subnet() == subnet {
			return strconv.Itoa(i.MTU)
		}
	}
	return ""
}

// cpuShortage describes the rank's host if it is oversubscribed, and returns "" otherwise.
func (k *Rank) cpuShortage() string {
	host := transport.Host{Ranks: k.MachineRanks, CPUs: k.MachineCPUs}
	if !host.Oversubscribed() {
		return ""
	}
	return fmt.Sprintf("a host has %s for %s", plural.Count(host.CPUs, "whole CPU"), plural.Count(host.Ranks, "rank"))
}

// checkSharing finds ranks that compete for CPUs or a GPU.
func (r *Report) checkSharing() {
	for _, c := range r.classify((*Rank).cpuShortage) {
		r.add(oversubscribed, c.value, "run fewer ranks per host, or check the launcher's CPU binding and the CPU quota", c.ranks...)
	}

	byGPU := r.classify(func(k *Rank) string { return k.Host + " " + k.GPU })
	for _, c := range byGPU {
		if len(c.ranks) > 1 && c.first.GPU != "" {
			r.add(oversubscribed, "several ranks share a GPU",
				"none is needed to test a single GPU; otherwise run one rank per GPU, and check CUDA_VISIBLE_DEVICES", c.ranks...)
		}
	}
}
