package ddp

// staleAdvice follows the description of a stale tensor.
const staleAdvice = "has not changed despite nonzero gradients; if its array has moved or is frozen, " +
	"implement ddp.State with a method that returns the current arrays, instead of using ddp.Tensors"

// A viewWatch notices when a state of type Tensors is stale: it refers to arrays that the program no longer
// uses, as when an optimizer allocates new weights in each update. The old arrays never change and are equal on
// all ranks, so they pass every check, and a joining rank would receive old weights.
//
// The sign of staleness is a tensor that has not changed although its gradient was not zero. Frozen weights
// look the same. A viewWatch therefore never ends the job: it only logs a warning and keeps ranks from joining.
// It does not watch other types of State, so a program with frozen weights can implement State itself.
type viewWatch struct {
	initial   []uint32   // the checksums at this rank's first step
	since     int        // that step
	gradients sizeCounts // those that were not zero
	reviewed  bool       // the time for the warning has passed
}

func (w *viewWatch) active() bool { return len(w.initial) > 0 }

func (w *viewWatch) addGradient(size int) { w.gradients[size]++ }

// findStale describes a tensor that should have changed, or returns "". sums holds their checksums.
//
// Nothing tells which tensor a gradient belongs to, so findStale matches them by size. That is ambiguous,
// because the optimizer's arrays, such as momentum, have the same size as the weights.
func (w *viewWatch) findStale(tensors []Tensor, sums []uint32) string {
	if len(w.gradients) == 0 || len(sums) != len(w.initial) {
		return ""
	}

	changed, unchanged := sizeCounts{}, sizeCounts{}
	var suspects []Tensor
	for i, t := range tensors {
		size := t.memory().Len()
		if size == 0 { // it only has a name, like that of Sampler.Tensor
			continue
		}

		if sums[i] == w.initial[i] {
			unchanged[size]++
			suspects = append(suspects, t)
		} else {
			changed[size]++
		}
	}

	// An optimizer updates the same number of arrays for each gradient, for example the weights and two moments.
	// Estimate that number from the size with the most changed arrays per gradient. If fewer arrays of another
	// size have changed, an unchanged tensor of that size is stale.
	arraysPerGradient := 1
	for size, n := range w.gradients {
		arraysPerGradient = max(arraysPerGradient, (changed[size]+n-1)/n)
	}

	// If there is an unchanged tensor for every gradient, all weights may be stale, and the tensors that have
	// changed may be only the optimizer's.
	couldBeAll := unchanged.contains(w.gradients)
	for _, t := range suspects {
		size := t.memory().Len()
		want := arraysPerGradient * w.gradients[size]
		if want > 0 && (couldBeAll || changed[size] < want) {
			return t.String()
		}
	}

	// Matching by size fails if one gradient covers several tensors, or if the tensors have a smaller element type
	// than the gradient. So also compare the total bytes.
	const maxRatio = 4 // of float64 to float16
	tooLittle := changed.bytes()*maxRatio < w.gradients.bytes()
	if len(suspects) > 0 && (tooLittle || unchanged.bytes() == w.gradients.bytes()) {
		return suspects[0].String()
	}
	return ""
}

// sizeCounts holds numbers of arrays by their size in bytes.
type sizeCounts map[int]int

func (c sizeCounts) contains(other sizeCounts) bool {
	for size, n := range other {
		if c[size] < n {
			return false
		}
	}
	return true
}

func (c sizeCounts) bytes() (total int) {
	for size, n := range c {
		total += size * n
	}
	return total
}

// watchViews follows each successful Next. It takes the first checksums and, Config.CheckEvery steps later,
// warns of a stale tensor.
func (j *Job) watchViews() error {
	var tensors Tensors
	switch state := j.state.(type) {
	case Tensors:
		tensors = state
	case *Tensors:
		tensors = *state
	}

	w := &j.views
	reviewIsDue := !w.reviewed && j.leader && j.cfg.CheckEvery > 0 && j.step-w.since >= j.cfg.CheckEvery
	if len(tensors) == 0 || (w.active() && !reviewIsDue) {
		return nil
	}

	var copier copier
	defer copier.close()
	sums, err := copier.checksums(tensors)
	if err != nil {
		return j.fail(err)
	}

	if !w.active() {
		*w = viewWatch{initial: sums, since: j.step, gradients: sizeCounts{}}
		return nil
	}

	w.reviewed = true
	if stale := w.findStale(tensors, sums); stale != "" {
		j.Logger().Warn("no rank can join, because a tensor "+staleAdvice, "tensor", stale)
	}
	return nil
}
