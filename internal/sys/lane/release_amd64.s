//go:build !purego && !race && !go1.28

#include "textflag.h"

// func Fence()
// A locked instruction is faster than MFENCE, which also waits for non-temporal stores.
TEXT ·Fence(SB), NOSPLIT, $0-0
	LOCK
	ORL $0, -8(SP) // unused stack
	RET
