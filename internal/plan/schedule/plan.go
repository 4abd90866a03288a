package schedule

import (
	"fmt"
	"strconv"
	"strings"
)

// Limits on the plans that [Plan.Validate] accepts.
const (
	MaxRanks  = 1 << 16 // ranks in a plan
	MaxChunks = 1 << 20 // chunks in a plan
	MaxSteps  = 1 << 26 // steps of all ranks together
	maxName   = 64      // bytes in a plan's name
)

// A Plan lists the steps of all ranks. Steps[r] holds those of rank r in program order. See the
// package comment for which steps may overlap.
type Plan struct {
	Collective Collective
	Name       string // the algorithm: one word, such as "ring" or "chain"
	Ranks      int
	Chunks     int      // number of chunks that the buffer is divided into
	Root       int      // 0 unless the collective is rooted
	Division   Division // nil unless some blocks consist of several chunks
	Steps      [][]Step
}

// Validate checks p's header, size and individual steps. Package verify checks the data flow.
func (p *Plan) Validate() error {
	if problem := p.headerProblem(); problem != "" {
		return fmt.Errorf("schedule: %s", problem)
	}
	if len(p.Steps) != p.Ranks {
		return fmt.Errorf("schedule: the plan has %d ranks but lists the steps of %d", p.Ranks, len(p.Steps))
	}

	total := 0
	for rank, steps := range p.Steps {
		total += len(steps)
		if total > MaxSteps {
			return fmt.Errorf("schedule: the plan has more than %d steps", MaxSteps)
		}
		for i, s := range steps {
			if problem := s.problem(p, rank); problem != "" {
				return fmt.Errorf("schedule: rank %d step %d (%v): %s", rank, i, s, problem)
			}
		}
	}
	return nil
}

// headerProblem describes the first invalid field other than Steps, or returns "".
func (p *Plan) headerProblem() string {
	validRoot := p.Root == 0
	if p.Collective.Rooted() {
		validRoot = p.Root >= 0 && p.Root < p.Ranks
	}
	hasBlockPerRank := p.Collective.HasBlocks() && !p.Collective.HasPairBlocks()

	switch {
	case !p.Collective.Valid():
		return fmt.Sprintf("unknown collective %d", uint8(p.Collective))
	case !isWord(p.Name):
		return fmt.Sprintf("name %.80q is not one word of up to %d letters, digits and -_.", p.Name, maxName)
	case p.Ranks < 1 || p.Ranks > MaxRanks:
		return fmt.Sprintf("rank count %d is not in 1..%d", p.Ranks, MaxRanks)
	case p.Chunks < 1 || p.Chunks > MaxChunks:
		return fmt.Sprintf("chunk count %d is not in 1..%d", p.Chunks, MaxChunks)
	case !validRoot:
		return fmt.Sprintf("%v with %d ranks cannot have root %d", p.Collective, p.Ranks, p.Root)
	case p.Division != nil && !hasBlockPerRank:
		return fmt.Sprintf("%v cannot have divided blocks", p.Collective)
	case !p.Division.valid(p.Ranks):
		return fmt.Sprintf("the division into parts does not fit %d blocks", p.Ranks)
	case p.Collective.HasBlocks() && p.Chunks != p.blockChunks():
		return fmt.Sprintf("%v with %d ranks needs %d chunks, got %d", p.Collective, p.Ranks, p.blockChunks(), p.Chunks)
	}
	return ""
}

// blockChunks returns the number of chunks that p needs if its collective has blocks.
func (p *Plan) blockChunks() int {
	if p.Collective.HasPairBlocks() {
		return p.Ranks * p.Ranks
	}
	return max(p.Ranks, len(p.Division))
}

// isWord reports whether s can be a plan's name.
func isWord(s string) bool {
	if s == "" || len(s) > maxName {
		return false
	}
	for _, c := range s {
		isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && !strings.ContainsRune("-_.", c) {
			return false
		}
	}
	return true
}

// InSource reports whether chunk is part of rank's input.
func (p *Plan) InSource(rank, chunk int) bool {
	return p.Collective.traits().source.holds(p.Division.blockOf(chunk), rank, p.Root, p.Ranks)
}

// InResult reports whether chunk is part of rank's result.
func (p *Plan) InResult(rank, chunk int) bool {
	return p.Collective.traits().result.holds(p.Division.blockOf(chunk), rank, p.Root, p.Ranks)
}

// version is the first line of every plan's text.
const version = "ringo schedule 1"

// String formats p as text, even if p is malformed:
//
//	ringo schedule 1
//	allreduce ring ranks 2 chunks 2
//	rank 0
//	  send 1:2 to 1
//	  recvreduce 0:1 from 1
//	  finish 0:1
//	  ...
//
// The first line gives the format version. The second is the header, which ends in "root N" for a
// rooted collective. If blocks are divided, a line such as "parts 3 3" gives the block of each extra
// chunk; see [Divide]. The ranks follow in ascending order, with one step per line. Equal plans have
// equal text.
func (p Plan) String() string { return string(p.appendTo(nil)) }

// AppendText implements [encoding.TextAppender] with the format of [Plan.String]. It fails if p is
// malformed.
func (p Plan) AppendText(b []byte) ([]byte, error) {
	if err := p.Validate(); err != nil {
		return b, err
	}
	return p.appendTo(b), nil
}

// MarshalText implements [encoding.TextMarshaler] like [Plan.AppendText].
func (p Plan) MarshalText() ([]byte, error) { return p.AppendText(nil) }

// appendTo appends the text of p to b.
func (p *Plan) appendTo(b []byte) []byte {
	b = append(b, version...)
	b = append(b, '\n')

	b = append(b, p.Collective.String()...)
	b = append(b, ' ')
	b = append(b, p.Name...)
	b = append(b, " ranks "...)
	b = strconv.AppendInt(b, int64(p.Ranks), 10)
	b = append(b, " chunks "...)
	b = strconv.AppendInt(b, int64(p.Chunks), 10)
	if p.Collective.Rooted() {
		b = append(b, " root "...)
		b = strconv.AppendInt(b, int64(p.Root), 10)
	}
	b = append(b, '\n')

	if p.Division != nil {
		b = append(b, "parts"...)
		for _, block := range p.Division.Extra(max(p.Ranks, 0)) {
			b = append(b, ' ')
			b = strconv.AppendInt(b, int64(block), 10)
		}
		b = append(b, '\n')
	}

	for r, steps := range p.Steps {
		b = append(b, "rank "...)
		b = strconv.AppendInt(b, int64(r), 10)
		b = append(b, '\n')
		for _, s := range steps {
			b = append(b, "  "...)
			b = s.append(b)
			b = append(b, '\n')
		}
	}
	return b
}
