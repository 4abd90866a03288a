package leak

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// initPoller makes the runtime open its network poller's descriptors, so that they are not
// attributed to the first test.
var initPoller = sync.OnceFunc(func() {
	if r, w, err := os.Pipe(); err == nil {
		r.Close()
		w.Close()
	}
})

// addDescriptors adds the open file descriptors to s. The ID includes the target, since descriptor
// numbers are reused.
func addDescriptors(s snapshot) {
	dir, err := os.Open("/proc/self/fd")
	if err != nil {
		return
	}
	defer dir.Close()

	names, _ := dir.Readdirnames(-1)
	for _, fd := range names {
		target, err := os.Readlink("/proc/self/fd/" + fd)
		if err != nil { // already closed
			continue
		}
		isDirItself := strings.HasPrefix(target, "/proc/") && strings.HasSuffix(target, "/fd")
		if isDirItself {
			continue
		}
		s["descriptor "+fd+" of "+target] = "is open"
	}
}

// addChildren adds the child processes, including zombies, to s.
func addChildren(s snapshot) {
	files, _ := filepath.Glob("/proc/self/task/*/children")
	for _, file := range files {
		pids, _ := os.ReadFile(file)
		for _, pid := range strings.Fields(string(pids)) {
			name, err := os.ReadFile("/proc/" + pid + "/comm")
			if err != nil {
				continue
			}
			s["child process "+pid] = strings.TrimSpace(string(name))
		}
	}
}
