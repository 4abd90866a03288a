package versus

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"
)

// describeMachine returns the properties of this host that matter most for the results.
func describeMachine() string {
	const cpuInfo = "/proc/cpuinfo"
	parts := []string{fmt.Sprintf("%d CPUs", runtime.NumCPU())}
	add := func(format, path, pattern string) {
		text, _ := os.ReadFile(path) // only Linux has these files
		if match := regexp.MustCompile(pattern).FindSubmatch(text); match != nil {
			parts = append(parts, fmt.Sprintf(format, match[1]))
		}
	}

	add("%s", cpuInfo, `model name\s*: (.*)`)
	add("family %s", cpuInfo, `cpu family\s*: (\d+)`)
	add("model %s", cpuInfo, `model\s*: (\d+)`)
	add("under a %s", cpuInfo, `\b(hypervisor)\b`)
	add("Linux %s", "/proc/sys/kernel/osrelease", `^(\d+\.\d+)`)
	add("transparent huge pages: %s", "/sys/kernel/mm/transparent_hugepage/enabled", `\[(\w+)\]`)
	return strings.Join(append(parts, runtime.Version()), ", ")
}
