//go:build !purego && !race

#include "textflag.h"

// func Fence()
// A locked instruction is faster than MFENCE, which also waits for non-temporal stores.
TEXT ·Fence(SB), NOSPLIT, $8-0
	LOCK
	ORL $0, word-8(SP)
	RET
