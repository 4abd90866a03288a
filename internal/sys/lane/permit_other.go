//go:build !linux

package lane

// write fails, because only Linux has cross-memory attach.
func (*permit) write([]byte, int, uint64, uint64) bool { return false }

func (*permit) progressAddress() uint64 { return 0 }

func stateOf(int, int) threadState { return outsideCall }

func isResidentAndPrivate([]byte) bool { return false }
