package bench

import (
	"testing"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestCallLayout checks that in-place calls alias the rank's own chunk, as allreduce requires. A
// rank that has no input or no output gets an empty buffer.
func TestCallLayout(t *testing.T) {
	const ranks, root = 3, 1
	newFakeWorld(ranks).run(t, func(g Group) error {
		a, err := newArena(g, &Config{}, 1<<10)
		if err != nil {
			return err
		}
		for _, c := range schedule.Collectives() {
			p := &point{Layout: Collective(c).layout(ranks, root), typ: reduce.Int32, op: reduce.Sum}
			p.Elem, p.Count = 4, 20
			separate, shared := a.call(p, g.Rank(), false).request, a.call(p, g.Rank(), true)
			r := shared.request
			if mem.Overlap(separate.Src, separate.Dst) || r.Src.Len() != separate.Src.Len() || r.Dst.Len() != separate.Dst.Len() {
				t.Errorf("%v out of place: %d bytes to %d, in place %d to %d",
					c, separate.Src.Len(), separate.Dst.Len(), r.Src.Len(), r.Dst.Len())
			}
			noAlias := r.Src.Len() == 0 || r.Dst.Len() == 0 || c.HasPairBlocks()
			if shared.inPlace == noAlias || mem.Overlap(r.Src, r.Dst) == noAlias || shared.separate != c.HasPairBlocks() {
				t.Errorf("%v in place on rank %d: %+v", c, g.Rank(), shared)
			}
			if noAlias {
				continue
			}
			want := 0
			if r.Src.Len() != r.Dst.Len() {
				want = 80 * g.Rank()
			}
			long, short := r.Dst, r.Src
			if r.Src.Len() > r.Dst.Len() {
				long, short = short, long
			}
			if off, ok := mem.Contains(long, short); !ok || off != want {
				t.Errorf("%v rank %d: block of %d bytes at %d of %d; want it at %d",
					c, g.Rank(), short.Len(), off, long.Len(), want)
			}
		}
		return a.Close()
	})
}
