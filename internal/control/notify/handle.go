package notify

import (
	"fmt"
	"os"
)

// HandleVariable is the environment variable in which "ringo run" passes a Handle.
const HandleVariable = "_RINGO_NOTIFY"

// A Handle describes a file that "ringo run" holds open for one process. The file usually exists only in memory.
//
// The process can reach the file in two ways, because a wrapper between the launcher and the program may block
// either of them. Python's subprocess closes the inherited descriptor, and a container with its own PIDs cannot
// open a path in the launcher's /proc directory. The descriptor or the path may then lead to an unrelated file,
// so the process compares the ID before it writes.
type Handle struct {
	Path       string // the value of Variable
	Descriptor int    // which the process inherits
	ID         FileID
	Rank       int // the launch rank of the process
}

// A FileID identifies a file on one host.
type FileID struct{ Device, Inode uint64 }

const handleFormat = "%q %d %d %d %d"

// String returns the value of HandleVariable.
func (h Handle) String() string {
	return fmt.Sprintf(handleFormat, h.Path, h.Descriptor, h.ID.Device, h.ID.Inode, h.Rank)
}

// handleOf returns the Handle of the file at path, if "ringo run" has created that file. Another launcher may
// itself run as a rank of "ringo run", and give its processes new files. Those processes inherit a Handle for
// another path, which does not count.
func handleOf(path string) (h Handle, found bool) {
	_, err := fmt.Sscanf(os.Getenv(HandleVariable), handleFormat, &h.Path, &h.Descriptor, &h.ID.Device, &h.ID.Inode, &h.Rank)
	return h, err == nil && h.Path == path
}

// open opens the file at path for reading and appending. It creates the file of another launcher if necessary.
func open(path string) (*os.File, error) {
	if h, found := handleOf(path); found {
		return h.open()
	}
	return os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
}
