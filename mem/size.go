package mem

import "fmt"

// byteSize is a byte count that prints in the largest unit that divides it.
type byteSize int

// String returns a string such as "64 MiB" or "1000 bytes".
func (s byteSize) String() string {
	switch {
	case s != 0 && s%(1<<30) == 0:
		return fmt.Sprintf("%d GiB", int(s>>30))
	case s != 0 && s%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", int(s>>20))
	case s != 0 && s%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", int(s>>10))
	}
	return fmt.Sprintf("%d bytes", int(s))
}
