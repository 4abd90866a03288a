//go:build !purego && !race

#include "go_asm.h"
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

// func fill(s *Slot, offset int, data []byte, label, state uint64, later *Slot)
TEXT ·fill(SB), NOSPLIT, $0-64
	MOVQ s+0(FP), BX
	MOVQ offset+8(FP), DI
	MOVQ data_base+16(FP), SI
	MOVQ data_len+24(FP), CX
	LEAQ Slot_data(BX)(DI*1), DI
	CMPQ CX, $64
	JLE  short

line:
	MOVOU -16(SI)(CX*1), X0
	MOVOU -32(SI)(CX*1), X1
	MOVOU -48(SI)(CX*1), X2
	MOVOU -64(SI)(CX*1), X3
	MOVOU X0, -16(DI)(CX*1)
	MOVOU X1, -32(DI)(CX*1)
	MOVOU X2, -48(DI)(CX*1)
	MOVOU X3, -64(DI)(CX*1)
	SUBQ  $64, CX
	CMPQ  CX, $64
	JGT   line

	// Copy the remaining CX bytes as two halves, which may overlap.
short:
	CMPQ  CX, $32
	JLT   below32
	MOVOU -16(SI)(CX*1), X0
	MOVOU -32(SI)(CX*1), X1
	MOVOU 16(SI), X2
	MOVOU (SI), X3
	MOVOU X0, -16(DI)(CX*1)
	MOVOU X1, -32(DI)(CX*1)
	MOVOU X2, 16(DI)
	MOVOU X3, (DI)

publish:
	MOVQ label+40(FP), AX
	MOVQ state+48(FP), CX
	MOVQ AX, Slot_Label(BX)
	MOVQ CX, Slot_state(BX)

	// The later slot will probably get a message of the same length.
	MOVQ later+56(FP), AX
	MOVQ data_len+24(FP), CX
	ADDQ offset+8(FP), CX
	LEAQ Slot_data(AX)(CX*1), CX

claim:
	BYTE $0x0F; BYTE $0x0D; BYTE $0x08 // PREFETCHW (AX)
	ADDQ $64, AX
	CMPQ AX, CX
	JCS  claim
	RET

below32:
	CMPQ  CX, $16
	JLT   below16
	MOVOU -16(SI)(CX*1), X0
	MOVOU (SI), X1
	MOVOU X0, -16(DI)(CX*1)
	MOVOU X1, (DI)
	JMP   publish

below16:
	CMPQ CX, $8
	JLT  below8
	MOVQ -8(SI)(CX*1), AX
	MOVQ (SI), DX
	MOVQ AX, -8(DI)(CX*1)
	MOVQ DX, (DI)
	JMP  publish

below8:
	DECQ CX
	JLT  publish
	MOVB (SI)(CX*1), AX
	MOVB AX, (DI)(CX*1)
	JMP  below8
