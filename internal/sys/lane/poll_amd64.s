//go:build !purego && !race

#include "textflag.h"

// func poll(word *uint64, least uint64, rest []byte, attempts int) bool
TEXT ·poll(SB), NOSPLIT, $0-49
	MOVQ word+0(FP), SI
	MOVQ least+8(FP), DX
	MOVQ rest_base+16(FP), DI
	MOVQ rest_len+24(FP), BX
	MOVQ attempts+40(FP), CX

attempt:
	XORL AX, AX
	JMP  more

line:
	PREFETCHT0 (DI)(AX*1)
	ADDQ       $64, AX

more:
	CMPQ AX, BX
	JLT  line

	CMPQ (SI), DX
	JCC  reached
	DECQ CX
	JLE  missed

	// Keep the CPU from running ahead through further loads, which it would have to undo when the word changes.
	PAUSE
	JMP attempt

reached:
	MOVB $1, ret+48(FP)
	RET

missed:
	MOVB $0, ret+48(FP)
	RET
