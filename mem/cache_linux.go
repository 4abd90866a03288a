package mem

import (
	"fmt"
	"os"
)

// lastLevelCacheSize returns the size of the largest cache listed in sysfs, or 0.
func lastLevelCacheSize() (size int) {
	for level := 0; ; level++ {
		text, err := os.ReadFile(fmt.Sprintf("/sys/devices/system/cpu/cpu0/cache/index%d/size", level))
		if err != nil {
			return size
		}
		var kib int
		if _, err := fmt.Sscanf(string(text), "%dK", &kib); err == nil {
			size = max(size, kib<<10)
		}
	}
}
