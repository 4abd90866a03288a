package hostinfo

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCountCPUList(t *testing.T) {
	for list, want := range map[string]int{"0\n": 1, "0-63\n": 64, "0-3,8,10-11": 7, "": 0, "3-1": 0, "0-x": 0} {
		assert.Len(t, parseCPUList(list), want, "%q", list)
	}
}

func TestReadAllowance(t *testing.T) {
	a := ReadAllowance()
	assert.Len(t, a.Mask.List(), runtime.NumCPU())
	assert.Contains(t, a.Quotas, Quota{ID: processID(), MilliCPUs: WholeCPU * runtime.GOMAXPROCS(0)})
}

func TestReadQuotas(t *testing.T) {
	dir := t.TempDir()
	createFiles(t, dir, map[string]string{
		"v2/pod/cpu.max":             "150000 100000\n",
		"v2/pod/a/cpu.max":           "50000 100000\n",
		"v2/pod/b/cpu.max":           "max 100000\n",
		"v 1/cpu.cfs_quota_us":       "-1\n",
		"v 1/cpu.cfs_period_us":      "100000\n",
		"v 1/job/cpu.cfs_quota_us":   "100000\n",
		"v 1/job/cpu.cfs_period_us":  "50000\n",
		"v 1/zero/cpu.cfs_quota_us":  "1\n",
		"v 1/zero/cpu.cfs_period_us": "0\n",
	})
	read := func(cgroups, mounts string) []Quota {
		return readQuotas(cgroups, strings.ReplaceAll(mounts, "DIR", dir))
	}

	const (
		v2        = "1 1 0:1 / DIR/v2 rw shared:4 - cgroup2 cgroup2 rw\n"
		v2Subtree = "1 1 0:1 /pod/a DIR/v2/pod/a rw - cgroup2 cgroup2 rw\n"
		v2Private = "1 1 0:1 / DIR/v2/pod/a rw - cgroup2 cgroup2 rw\n"
		cpuset    = "1 1 0:2 / DIR/cpuset rw - cgroup cgroup rw,cpuset\n"
		v1        = `1 1 0:3 / DIR/v\0401 rw - cgroup cgroup rw,cpu,cpuacct` + "\n"
		v1Subtree = `1 1 0:3 /job DIR/v\0401/job rw - cgroup cgroup rw,cpu` + "\n"
	)
	tests := []struct {
		name, cgroups, mounts string
		want                  []int
	}{
		{"version 2", "0::/pod/a\n", v2, []int{500, 1500}},
		{"only an ancestor", "0::/pod/b\n", v2, []int{1500}},
		{"cgroup namespace", "0::/\n", v2Private, []int{500}},
		{"outside the namespace", "0::/../b\n", v2Private, nil},
		{"two mounts", "0::/pod/a\n", v2Subtree + v2 + v2Subtree, []int{500, 1500}},
		{"both versions", "3:cpuset:/other\n2:cpu,cpuacct:/job\n0::/pod/a\n", v2 + cpuset + v1, []int{2000}},
		{"version 1 in a container", "2:cpu:/job\n", v1Subtree, []int{2000}},
		{"not mounted", "2:cpu:/other\n", v1Subtree, nil},
		{"invalid period", "2:cpu:/zero\n", v1, nil},
		{"no /proc", "", "", nil},
	}
	for _, test := range tests {
		var got []int
		for _, q := range read(test.cgroups, test.mounts) {
			got = append(got, q.MilliCPUs)
		}
		assert.Equal(t, test.want, got, test.name)
	}

	a := read("0::/pod/a", v2)
	assert.NotEqual(t, a[0].ID, a[1].ID)
	assert.Equal(t, a[1:], read("0::/pod/b", v2), "a common ancestor")
	assert.Equal(t, a[:1], read("0::/", v2Private), "one cgroup under two paths")
}

func TestSchedulingGroup(t *testing.T) {
	const childVar = "HOSTINFO_TEST_CHILD"
	if os.Getenv(childVar) != "" {
		fmt.Printf("%x\n", ReadAllowance().Group)
		return
	}

	groupOfChild := func(newSession bool) string {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestSchedulingGroup$")
		cmd.Env = append(os.Environ(), childVar+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: newSession, Setpgid: !newSession}
		output, err := cmd.Output()
		if errors.Is(err, syscall.ENOEXEC) {
			t.Skip("the test runs in an emulator")
		}
		require.NoError(t, err)
		group, _, _ := strings.Cut(string(output), "\n")
		return group
	}

	own := fmt.Sprintf("%x", ReadAllowance().Group)
	assert.Equal(t, own, groupOfChild(false), "in another process group")
	if _, err := os.Stat("/proc/self/autogroup"); err == nil && own != "" {
		assert.NotEqual(t, own, groupOfChild(true), "in another session")
	}
}

func TestReadThrottling(t *testing.T) {
	dir := t.TempDir()
	createFiles(t, dir, map[string]string{
		"cpu.stat":       "usage_usec 7\n",
		"pod/cpu.stat":   "usage_usec 7\nnr_periods 10\nnr_throttled 4\nthrottled_usec 2000\n",
		"pod/a/cpu.stat": "nr_periods 20\nnr_throttled 1\nthrottled_usec 5\n",
		"v1/cpu.stat":    "nr_periods 3\nnr_throttled 2\nthrottled_time 1000\n",
	})
	mounts := "1 1 0:1 / " + dir + " rw - cgroup2 cgroup2 rw\n1 1 0:2 / " + dir + " rw - cgroup cgroup rw,cpu\n"

	assert.Equal(t, Throttling{Periods: 10, Throttled: 4, Time: 2 * time.Millisecond}, readThrottling("0::/pod/a", mounts))
	assert.Equal(t, Throttling{Periods: 3, Throttled: 2, Time: time.Microsecond}, readThrottling("2:cpu:/v1", mounts))
	assert.Zero(t, readThrottling("0::/", mounts))
}

// createFiles writes files, which maps paths relative to dir to their contents.
func createFiles(t *testing.T, dir string, files map[string]string) {
	for name, text := range files {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
}
