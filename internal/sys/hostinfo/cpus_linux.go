package hostinfo

import (
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// AllowedCPUs returns the affinity mask of the calling thread, or all CPUs if it is unknown.
func AllowedCPUs() CPUSet {
	var mask unix.CPUSet
	if err := unix.SchedGetaffinity(0, &mask); err != nil {
		return allCPUs()
	}

	var set CPUSet
	for cpu, left := 0, mask.Count(); left > 0; cpu++ {
		if mask.IsSet(cpu) {
			set.Add(cpu)
			left--
		}
	}
	return set
}

// schedulingGroup returns the value of Allowance.Group. The scheduler groups threads by cgroup and, within the root
// cgroup, by autogroup; see sched(7).
func schedulingGroup() string {
	cgroups, cgroupErr := os.ReadFile("/proc/self/cgroup")
	namespace, namespaceErr := os.Readlink("/proc/self/ns/cgroup") // the path is relative to its root
	if cgroupErr != nil || namespaceErr != nil {
		return ""
	}
	cgroup, _ := cpuCgroup(string(cgroups))
	autogroup, _ := os.ReadFile("/proc/self/autogroup") // absent if the kernel has no autogroups

	// Every rank receives the result from every other, so keep it short.
	hash := fnv.New64a()
	_, _ = fmt.Fprintln(hash, namespace, cgroup, string(autogroup))
	return string(hash.Sum(nil))
}

// cgroupQuotas returns the quotas of this process's cgroup and of its ancestors, as far as they are
// mounted. A container usually sees no ancestors.
func cgroupQuotas() []Quota { return readQuotas(ownCgroups()) }

// ownCgroups returns the contents of /proc/self/cgroup and /proc/self/mountinfo.
func ownCgroups() (cgroups, mounts string) {
	cgroupText, _ := os.ReadFile("/proc/self/cgroup")
	mountText, _ := os.ReadFile("/proc/self/mountinfo")
	return string(cgroupText), string(mountText)
}

// readQuotas is cgroupQuotas for the given results of ownCgroups.
func readQuotas(cgroups, mounts string) (quotas []Quota) {
	dirs, v1 := cgroupDirs(cgroups, mounts)
	for _, dir := range dirs {
		if quota, ok := readQuota(dir, v1); ok {
			quotas = append(quotas, quota)
		}
	}
	return quotas
}

// cgroupDirs returns the directories of the cgroup that controls CPU time and of its mounted ancestors.
func cgroupDirs(cgroups, mounts string) (dirs []string, v1 bool) {
	cgroup, v1 := cpuCgroup(cgroups)
	mountPoint, relative, found := locateCgroup(mounts, cgroup, v1)
	if !found {
		return nil, v1
	}

	for {
		dirs = append(dirs, filepath.Join(mountPoint, relative))
		if relative == "." {
			return dirs, v1
		}
		relative = filepath.Dir(relative)
	}
}

func cgroupThrottling() Throttling { return readThrottling(ownCgroups()) }

// readThrottling is ReadThrottling for the given results of ownCgroups.
func readThrottling(cgroups, mounts string) (worst Throttling) {
	dirs, _ := cgroupDirs(cgroups, mounts)
	for _, dir := range dirs {
		text, _ := os.ReadFile(filepath.Join(dir, "cpu.stat"))
		t := parseCPUStat(string(text))
		if worst.Periods == 0 || t.Time > worst.Time { // without a quota, no periods are counted
			worst = t
		}
	}
	return worst
}

func parseCPUStat(text string) (t Throttling) {
	for line := range strings.Lines(text) {
		var name string
		var value int64
		_, _ = fmt.Sscan(line, &name, &value) // a malformed value counts as 0

		switch name {
		case "nr_periods":
			t.Periods = value
		case "nr_throttled":
			t.Throttled = value
		case "throttled_usec":
			t.Time = time.Duration(value) * time.Microsecond
		case "throttled_time": // version 1
			t.Time = time.Duration(value)
		}
	}
	return t
}

// cpuCgroup returns the path of the cgroup that controls CPU time, and whether it is of version 1. A
// system may have hierarchies of both versions, but only one of them has the cpu controller.
func cpuCgroup(cgroups string) (path string, v1 bool) {
	for line := range strings.SplitSeq(cgroups, "\n") {
		fields := strings.SplitN(line, ":", 3) // as in "4:cpu,cpuacct:/job", or "0::/job" for version 2
		switch {
		case len(fields) < 3:
		case listsCPU(fields[1]):
			return fields[2], true
		case fields[1] == "":
			path = fields[2]
		}
	}
	return path, false
}

func listsCPU(controllers string) bool {
	return slices.Contains(strings.Split(controllers, ","), "cpu")
}

// locateCgroup returns the mount that shows the most ancestors of cgroup, and the path of cgroup within it.
func locateCgroup(mounts, cgroup string, v1 bool) (mountPoint, relative string, found bool) {
	for line := range strings.SplitSeq(mounts, "\n") {
		m, ok := parseMount(line)
		hasController := m.fileSystem == "cgroup2"
		if v1 {
			hasController = m.fileSystem == "cgroup" && listsCPU(m.options)
		}
		if !ok || !hasController {
			continue
		}

		// Paths outside the reader's cgroup namespace start with "/..", which filepath.Rel would drop.
		path, err := filepath.Rel("."+m.root, "."+cgroup)
		if err != nil || cgroup == "" || !filepath.IsLocal(path) {
			continue
		}
		if !found || relative == "." || len(path) > len(relative) {
			mountPoint = m.point
			relative = path
			found = true
		}
	}
	return mountPoint, relative, found
}

// A mount holds fields of a line of /proc/self/mountinfo; see proc_pid_mountinfo(5).
type mount struct {
	root, point         string // the directory root of the file system appears at point
	fileSystem, options string
}

// unescapePath undoes the escapes of /proc/self/mountinfo.
var unescapePath = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace

// parseMount parses a line such as "37 36 0:33 / /sys/fs/cgroup/cpu rw shared:9 - cgroup cgroup rw,cpu".
func parseMount(line string) (m mount, ok bool) {
	before, after, _ := strings.Cut(line, " - ")
	head := strings.Split(before, " ")
	tail := strings.Split(after, " ")
	if len(head) < 5 || len(tail) < 3 {
		return mount{}, false
	}
	return mount{root: unescapePath(head[3]), point: unescapePath(head[4]), fileSystem: tail[0], options: tail[2]}, true
}

// readQuota returns the quota of the cgroup in dir, if it has one.
func readQuota(dir string, v1 bool) (Quota, bool) {
	read := func(name string) string {
		text, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.TrimSpace(string(text))
	}
	var text string
	if v1 {
		text = read("cpu.cfs_quota_us") + " " + read("cpu.cfs_period_us") // the first is -1 without a quota
	} else {
		text = read("cpu.max") // starts with "max" without a quota
	}
	var allowed, period int64 // in microseconds
	if _, err := fmt.Sscan(text, &allowed, &period); err != nil || allowed <= 0 || period <= 0 {
		return Quota{}, false
	}

	// The path of a cgroup differs between containers, but its inode does not.
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return Quota{}, false
	}
	return Quota{ID: fmt.Sprintf("cgroup %d:%d", stat.Dev, stat.Ino), MilliCPUs: int(WholeCPU * allowed / period)}, true
}
