package mem

// Collapse asks the kernel to back the i-th aligned 2 MiB range within m with a huge page
// (MADV_COLLAPSE, Linux 6.1 or later). Addresses and contents do not change, so m may be in use.
// The call takes about a millisecond. It returns false if m has no such range or the request fails.
func (m Memory) Collapse(i int) bool {
	if i < 0 || i >= len(m.b)/hugePage || m.Kind() == OnDevice {
		return false
	}
	first := -int(m.Address()) & (hugePage - 1)
	at := first + i*hugePage
	return at+hugePage <= len(m.b) && collapse(m.b[at:][:hugePage])
}
