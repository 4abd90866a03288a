//go:build !purego && !race

#include "textflag.h"

// func StoreRelease(p *uint64, v uint64)
// On amd64, every store has release semantics.
TEXT ·StoreRelease(SB), NOSPLIT, $0-16
	MOVQ p+0(FP), AX
	MOVQ v+8(FP), CX
	MOVQ CX, (AX)
	RET

// func Fence()
// A locked instruction is faster than MFENCE, which also waits for non-temporal stores.
TEXT ·Fence(SB), NOSPLIT, $8-0
	LOCK
	ORL $0, word-8(SP)
	RET
