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

// func copyLines(dst, src []byte)
// Memory limits the speed, so wider vectors than those of SSE2 gain nothing.
TEXT ·copyLines(SB), NOSPLIT, $0-48
	MOVQ dst_base+0(FP), DI
	MOVQ src_base+24(FP), SI
	MOVQ src_len+32(FP), CX

next:
	MOVOU  (SI), X0
	MOVOU  16(SI), X1
	MOVOU  32(SI), X2
	MOVOU  48(SI), X3
	MOVNTO X0, (DI)
	MOVNTO X1, 16(DI)
	MOVNTO X2, 32(DI)
	MOVNTO X3, 48(DI)
	ADDQ   $64, SI
	ADDQ   $64, DI
	SUBQ   $64, CX
	JGT    next

	SFENCE
	RET
