package reduce

// Prescale returns an operator that multiplies this rank's input by factor, in the accumulator
// type, before reducing it, like NCCL's PreMulSum. Ranks may use different factors. Repeated calls
// multiply the factors. Only Sum and Avg of floating-point or complex numbers can be prescaled;
// using any other combination returns an error.
func (op Op) Prescale(factor float64) Op {
	if op.scaled {
		factor *= op.factor
	}
	op.scaled, op.factor = true, factor
	return op
}

// Factor returns the prescale factor and true, or 1 and false if op is not prescaled.
func (op Op) Factor() (factor float64, scaled bool) {
	if !op.scaled {
		return 1, false
	}
	return op.factor, true
}

// Unscaled returns op without its prescale factor, for inputs that are already scaled.
func (op Op) Unscaled() Op {
	op.scaled, op.factor = false, 0
	return op
}

// validPrescale reports whether op is either not prescaled or can be prescaled for t.
func (op Op) validPrescale(t Type) bool {
	return !op.scaled || op.code == opSum && t.Component().isFloat()
}
