//go:build !purego

#include "textflag.h"

// func prefetchWrite(b []byte)
// PREFETCHW, which the assembler does not know, for each line of b.
TEXT ·prefetchWrite(SB), NOSPLIT, $0-24
	MOVQ b_base+0(FP), AX
	MOVQ b_len+8(FP), CX

next:
	CMPQ CX, $0
	JLE  done
	BYTE $0x0F; BYTE $0x0D; BYTE $0x08 // PREFETCHW (AX)
	ADDQ $64, AX
	SUBQ $64, CX
	JMP  next

done:
	RET
