package mem

// Collapse asks the kernel to back the byte at offset off with a huge page (MADV_COLLAPSE, Linux 6.1
// or later), and reports whether it did. The page may extend beyond m, and becomes resident as a whole.
// Addresses and contents do not change, so the memory may be in use. The call takes one to a few milliseconds.
func (m Memory) Collapse(off int) bool {
	inRange := 0 <= off && off < len(m.b)
	if !inRange || m.Kind() == OnDevice {
		return false
	}

	address := m.Address() + uintptr(off)
	pageStart := address &^ (HugePageSize - 1)
	return collapse(pageStart)
}
