package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
)

// follow starts work on one unit if everything it needs is there. Whoever is the last of those to be done finds that, so it starts once.
func (l *loop) follow(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	if w.isDone(i, u) || !w.ready(o, u) || l.failure != nil {
		return
	}
	if o.To == (program.Place{In: program.Slot, N: i}) {
		slot, ok := l.site.slots.Take()
		if !ok {
			l.starved = append(l.starved, unitTicket(unitDone, w.number, i, u))
			return
		}
		*w.slotOf(i, u) = slot
	}
	l.fail(l.work(w, i, u))
}

// feed tries again what found no free slot.
func (l *loop) feed() (fed int) {
	for n := len(l.starved); n > 0 && l.site.slots.Left() > 0; n-- {
		t := ticket(l.starved[0])
		l.starved = append(l.starved[:0], l.starved[1:]...)
		l.follow(l.windows[t.window()], t.index(), t.unit())
		fed++
	}
	return fed
}

// work has the site fold or copy a unit, and tell of its end.
func (l *loop) work(w *window, i int32, u int) (err error) {
	o, id := &l.flow.Ops[i], unitTicket(unitDone, w.number, i, u)
	off, n := l.units.unit(l.program.Chunks[o.Chunk], w.number, u)
	dst, q := l.memoryAt(w, o, o.To, off, n, u), l.site.queueOf(o)
	if l.isLateCopy(o) {
		w.lateCopies++
	}
	last := id // is told when the last copy is done
	if len(o.Also) > 0 {
		last = staging.None
	}
	if o.Kind == program.Fold {
		l.operands = l.operands[:0]
		for _, p := range o.From {
			l.operands = append(l.operands, l.memoryAt(w, o, p, off, n, u))
		}
		ranks := 0
		if o.Finish {
			ranks = l.job.Contributions()
		}
		err = q.Fold(last, l.fold(), dst, ranks, l.operands...)
	} else if src := l.memoryAt(w, o, o.From[0], off, n, u); l.job.Wire != nil {
		err = l.convert(q, last, o, dst, src)
	} else if src.Address() != dst.Address() {
		err = q.Copy(last, dst, src)
	} else if len(o.Also) == 0 {
		l.done(w, i, u)
		return nil
	}
	for k, also := range o.Also {
		if k == len(o.Also)-1 {
			last = id
		}
		if err == nil {
			err = q.Copy(last, l.memoryAt(w, o, also, off, n, u), dst)
		}
	}
	return err
}

// convert copies a contribution to a slot, or a result from one, in another type.
func (l *loop) convert(q *staging.Queue, id uint64, o *program.Op, dst, src mem.Memory) error {
	if wire := l.job.Wire; o.To.In == program.Slot {
		return q.Convert(id, dst, wire.To, src, wire.From, wire.Factor)
	} else {
		return q.Convert(id, dst, wire.From, src, wire.To, 1)
	}
}

// isLateCopy says that o copies a device's result, for which the run does not wait.
func (l *loop) isLateCopy(o *program.Op) bool {
	return l.early && o.Kind == program.Copy && o.To.In == program.Result
}

// done marks a unit of operation i, frees slots and places in flight, and starts what waited for it.
func (l *loop) done(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	w.done[i] |= 1 << u
	w.left--
	if l.isLateCopy(o) {
		w.lateCopies--
	}
	for _, from := range o.Takes {
		l.links.in[int(l.flow.Ops[from].Peer)].flying--
	}
	for _, slot := range o.Frees {
		l.site.slots.Put(*w.slotOf(slot, u))
	}
	for _, next := range o.Next {
		l.follow(w, next, u)
	}
}
