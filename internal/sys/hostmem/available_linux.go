package hostmem

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// available returns the minimum of the memory available on the host and in the process's cgroups.
func available() (a availability, known bool) { return availableUnder("/") }

// availableUnder is like available but reads /proc and /sys under root.
func availableUnder(root string) (a availability, known bool) {
	a.left = math.MaxInt
	meminfo := filepath.Join(root, "proc/meminfo")
	kib, ok := readNumber(meminfo, "MemAvailable:")
	if ok && kib == 0 { // a sandbox may fill the file with zeros
		total, _ := readNumber(meminfo, "MemTotal:")
		ok = total > 0
	}
	if ok {
		a = availability{
			left:  min(kib, math.MaxInt>>10) << 10, // in bytes, without overflowing
			limit: "this machine's memory (MemAvailable)",
			fix:   "stop other processes",
		}
	}

	for _, h := range hierarchies(root) {
		// From the process's cgroup up to the mount point.
		for dir := h.dir; len(dir) >= len(h.top); dir = filepath.Dir(dir) {
			if level, ok := h.available(dir); ok && level.left < a.left {
				a = level
			}
		}
	}
	known = a.limit != "" // every limit that was found has a description
	return a, known
}

// hierarchy is a mounted cgroup hierarchy. The limits of the process's cgroup and of all its
// ancestors apply.
type hierarchy struct {
	*layout
	root     string // path prefix for tests, omitted from messages
	top, dir string // the mount point and the process's cgroup
}

// layout holds the file names of one cgroup version.
type layout struct {
	limit, used string
	cached      []string // keys in memory.stat that count as used but are reclaimable
}

var (
	cgroup1 = layout{"memory.limit_in_bytes", "memory.usage_in_bytes", []string{"total_active_file", "total_inactive_file"}}
	cgroup2 = layout{"memory.max", "memory.current", []string{"active_file", "inactive_file", "slab_reclaimable"}}
)

// hierarchies returns the cgroup hierarchies that can limit this process's memory. A container may
// mount only a subtree, so paths from /proc/self/cgroup are resolved against the mount's root.
func hierarchies(root string) (hs []hierarchy) {
	groups, _ := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	mounts, _ := os.ReadFile(filepath.Join(root, "proc/self/mountinfo"))

	for line := range strings.Lines(string(mounts)) {
		// 35 31 0:32 /root /mountpoint rw,relatime - cgroup cgroup rw,memory
		before, after, _ := strings.Cut(line, " - ")
		mount, filesystem := strings.Fields(before), strings.Fields(after)
		if len(mount) < 5 || len(filesystem) < 3 {
			continue
		}
		mountRoot, mountPoint := mount[3], mount[4]
		fsType, options := filesystem[0], filesystem[2]

		h := hierarchy{root: root, top: filepath.Join(root, mountPoint)}
		switch {
		case fsType == "cgroup2":
			h.layout = &cgroup2
		case fsType == "cgroup" && listsMemory(options):
			h.layout = &cgroup1
		default:
			continue
		}

		// If the cgroup is outside the mounted subtree, only the limit of the mount point is visible.
		h.dir = h.top
		inside, err := filepath.Rel(mountRoot, h.cgroupPath(string(groups)))
		if err == nil && filepath.IsLocal(inside) {
			h.dir = filepath.Join(h.top, inside)
		}
		hs = append(hs, h)
	}
	return hs
}

// listsMemory reports whether a comma-separated list includes the memory controller.
func listsMemory(list string) bool { return slices.Contains(strings.Split(list, ","), "memory") }

// cgroupPath returns the process's cgroup, given the contents of /proc/self/cgroup.
func (l *layout) cgroupPath(groups string) string {
	for line := range strings.Lines(groups) { // 4:memory:/group, or 0::/group
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 {
			continue
		}

		id, controllers := fields[0], fields[1]
		path := fields[2]
		if l == &cgroup2 && id == "0" {
			return path
		}
		if l == &cgroup1 && listsMemory(controllers) {
			return path
		}
	}
	return "/"
}

// available returns the memory available in the cgroup at dir. ok is false if it has no limit.
func (h *hierarchy) available(dir string) (a availability, ok bool) {
	file := filepath.Join(dir, h.limit)
	limit, limited := readNumber(file, "") // cgroup v2 reports no limit as "max"
	used, known := readNumber(filepath.Join(dir, h.used), "")
	if !limited || !known || uint64(limit) > 1<<60 { // cgroup v1 reports no limit as a huge value
		return a, false
	}

	for _, name := range h.cached {
		n, _ := readNumber(filepath.Join(dir, "memory.stat"), name+" ") // 0 if the key is missing
		used -= n
	}

	shownFile := "/" + strings.TrimPrefix(strings.TrimPrefix(file, h.root), "/")
	return availability{
		left:  max(0, limit-used),
		limit: fmt.Sprintf("the %v allowed by %s", bytesize.Format(limit), shownFile),
		fix:   "raise that limit (docker run --memory, resources.limits.memory in Kubernetes, MemoryMax= in systemd)",
	}, true
}

// readNumber returns the number after label on the first line of file that starts with label.
func readNumber(file, label string) (n int, ok bool) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, false
	}

	for line := range strings.Lines(string(text)) {
		after, found := strings.CutPrefix(line, label)
		fields := strings.Fields(after)
		if found && len(fields) > 0 {
			n, err = strconv.Atoi(fields[0])
			return n, err == nil
		}
	}
	return 0, false
}
