//go:build !linux

package lane

// write fails, because only Linux has cross-memory attach.
func (*Share) write([]byte, int) bool { return false }

func mayBeCopying(int, int) bool { return false }
