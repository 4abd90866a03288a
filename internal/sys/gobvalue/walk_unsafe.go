package gobvalue

import "unsafe"

// boxAddress returns the address of the value that x holds, which all copies of x share. Package reflect does not
// reveal it.
func boxAddress(x any) uintptr {
	type words struct{ typ, data unsafe.Pointer }
	return uintptr((*words)(unsafe.Pointer(&x)).data)
}
