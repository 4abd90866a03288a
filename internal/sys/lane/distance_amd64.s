//go:build !purego && !race

#include "textflag.h"

// func timedLoad(p *uint64) (value uint64, ticks int)
TEXT ·timedLoad(SB), NOSPLIT, $0-24
	MOVQ p+0(FP), SI

	// Keep a TLB miss out of the measurement. The other half of the page is too far away for the CPU to
	// prefetch *p along with it.
	MOVQ SI, DI
	XORQ $2048, DI
	MOVQ (DI), DI

	// Wait for earlier stores, behind which the load could queue.
	MFENCE
	LFENCE
	RDTSC
	MOVL AX, BX
	LFENCE
	MOVQ (SI), DI
	LFENCE
	RDTSC
	SUBL BX, AX

	MOVQ DI, value+8(FP)
	MOVQ AX, ticks+16(FP)
	RET

// func evict(p *uint64)
TEXT ·evict(SB), NOSPLIT, $0-8
	MOVQ    p+0(FP), AX
	CLFLUSH (AX)
	MFENCE
	RET
