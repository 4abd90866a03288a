package transport

import "fmt"

// Check says why a transport cannot take r, for those that implement one. longest is
// its longest message in bytes; ours says that r.Region is registered with it and not
// closed.
func (r *Request) Check(maxMessage int, registered bool) error {
	switch {
	case r.Len < 0 || r.Len > maxMessage:
		return fmt.Errorf("%w: length %d, want 0 to %d", ErrInvalid, r.Len, maxMessage)
	case r.Region == nil && r.Len > 0:
		return fmt.Errorf("%w: %d bytes without a region", ErrInvalid, r.Len)
	case r.Region == nil:
		return nil
	case !registered:
		return fmt.Errorf("%w: the region is closed or was registered with another transport", ErrInvalid)
	}
	if n := r.Region.Memory().Len(); r.Off < 0 || r.Off > n-r.Len {
		return fmt.Errorf("%w: bytes [%d, %d) of a region of %d", ErrInvalid, r.Off, r.Off+r.Len, n)
	}
	return nil
}
