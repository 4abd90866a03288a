package transport

import "fmt"

// Check validates r for a transport implementation and returns an error wrapping ErrInvalid if it
// cannot be posted. maxMessage is Caps.MaxMessage, and registered is whether r.Region is an open
// region of that transport.
func (r *Request) Check(maxMessage int, registered bool) error {
	switch {
	case r.Len < 0 || r.Len > maxMessage:
		return fmt.Errorf("%w: length %d, want 0 to %d", ErrInvalid, r.Len, maxMessage)
	case r.Region == nil && r.Len > 0:
		return fmt.Errorf("%w: %d bytes without a region", ErrInvalid, r.Len)
	case r.Region == nil:
		return nil // an empty message needs no region
	case !registered:
		return fmt.Errorf("%w: the region is closed or was registered with another transport", ErrInvalid)
	}

	// Subtract instead of adding, because Off+Len can overflow.
	size := r.Region.Memory().Len()
	if r.Off < 0 || r.Off > size-r.Len {
		return fmt.Errorf("%w: range [%d, %d) is outside the region of %d bytes", ErrInvalid, r.Off, r.Off+r.Len, size)
	}
	return nil
}
