package gomlx

import (
	"encoding/gob"
	"math"
	"math/big"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

type (
	indices []int
	scores  struct {
		Best    float64
		History []float32
	}
	option struct {
		Rate  *float64
		Extra any
	}
	progress struct {
		Epoch  int
		Scores scores
		Next   *progress
	}
)

// declare returns a pointer to a copy of value, as a list.
func declare(value any) values {
	pointer := reflect.New(reflect.TypeOf(value))
	pointer.Elem().Set(reflect.ValueOf(value))
	return values{pointer}
}

// The values of each row have one type, and all differ.
var distinctValues = [][]any{
	{false, true},
	{0, 1, -1, 1 << 32, 1<<32 + 1},
	{0.0, 1.0, math.Inf(1), math.NaN()},
	{scores{}, scores{Best: math.Copysign(0, -1)}, scores{History: []float32{}}},
	{option{}, option{Rate: new(0.0)}, option{Rate: new(0.5)}, option{Extra: 0}, option{Extra: ""}, option{Extra: int8(0)}},
	{0i, 1i, 1 + 0i},
	{"", "a", "b", "\x00"},
	{[]int(nil), []int{}, []int{0}, []int{0, 0}, []int{1, 2}, []int{2, 1}},
	{indices(nil), indices{0}, indices{1}},
	{[2]int{}, [2]int{0, 1}, [2]int{1, 0}},
	{[]string{}, []string{""}, []string{"a", "b"}, []string{"ab", ""}},
	{[][]int{}, [][]int{{}}, [][]int{{1}, {}}, [][]int{{}, {1}}},
	{
		map[string]int(nil), map[string]int{}, map[string]int{"": 0},
		map[string]int{"a": 1, "b": 2, "c": 3}, map[string]int{"a": 2, "b": 1, "c": 3},
	},
	{map[int][]int{1: {}}, map[int][]int{2: nil}, map[int][]int{1: {0}}},
	{
		progress{Scores: scores{History: []float32{}}},
		progress{Epoch: 1},
		progress{Scores: scores{Best: 1}},
		progress{Scores: scores{History: []float32{0}}},
		progress{Next: &progress{Epoch: 1}},
	},
	{
		time.Time{}, time.Unix(1, 0), time.Unix(1, 1), time.Now(),
		time.Unix(1, 0).In(time.FixedZone("A", 3600)), time.Unix(1, 0).In(time.FixedZone("B", 3600)),
	},
	{*big.NewInt(0), *big.NewInt(1), *big.NewInt(-1), *new(big.Int).Lsh(big.NewInt(1), 100)},
}

func TestChecksumChangesWithTheValue(t *testing.T) {
	for _, row := range distinctValues {
		seen := map[uint32]any{}
		for _, value := range row {
			sum := declare(value).checksum()
			assert.NotContains(t, seen, sum, "%#v", value)
			seen[sum] = value
		}
	}
}

func TestChecksumSurvivesACopy(t *testing.T) {
	emptied := new(big.Int).Sub(big.NewInt(1), big.NewInt(1))
	zeros := []any{*emptied, big.Int{}, *big.NewInt(1)}

	for _, row := range append(distinctValues, zeros) {
		for _, value := range row {
			source := declare(value)
			encoded, err := source.encode()
			require.NoError(t, err)

			for _, previous := range row {
				target := declare(previous)
				require.NoError(t, target.decode(encoded))
				assert.Equal(t, source.checksum(), target.checksum(), "%#v over %#v", value, previous)
			}
		}
	}
}

// Checkpoints hold these hashes.
func TestHashesOfFieldsAreStable(t *testing.T) {
	for _, f := range append(declare(option{Rate: new(0.0), Extra: 0}), declare([]int{})...).fields() {
		assert.Zero(t, f.Hash, f.Name)
	}
	assert.EqualValues(t, 7, declare(option{Extra: 7}).fields()[1].Hash)
}

func TestFailedDecodeChangesNothing(t *testing.T) {
	encoded, err := append(declare(1), declare("a")...).encode()
	require.NoError(t, err)

	target := append(declare(2), declare(3)...)
	assert.ErrorContains(t, target.decode(encoded), "value 2 is a string in the state, but a int in the program")
	assert.Equal(t, 2, target[0].Elem().Interface())
}

func TestValuesThatCannotBeDeclared(t *testing.T) {
	for message, pointer := range map[string]any{
		"it is a *int, want a non-nil pointer": (*int)(nil),
		"field count would not be copied":      &[]struct{ Best, count int }{},
		"field run would not be copied":        &map[struct{ Fold, run int }]bool{},
		"field Done would not be copied":       &struct{ Done func() }{},
		"declare that pointer itself":          &progress{Next: new(progress)},
	} {
		assert.ErrorContains(t, checkValue(pointer), message)
	}
}

// encoding/gob would accept these values, and deliver others.
func TestValuesThatWouldLoseData(t *testing.T) {
	type best struct {
		Loss   *float64
		Scores *scores
		Extra  any
	}
	type private struct{ Shown, hidden int }
	type stamped struct {
		time.Time
		Epoch int
	}
	gob.Register(private{})

	for message, value := range map[string]any{
		"value.Epoch: the field would be lost":        stamped{Time: time.Unix(1, 0), Epoch: 1},
		"value.Extra.hidden: the field is unexported": best{Extra: private{hidden: 1}},
	} {
		_, err := declare(value).encode()
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, message)
	}

	whole := best{Loss: new(0.0), Scores: new(scores), Extra: private{Shown: 1}}
	encoded, err := declare(whole).encode()
	require.NoError(t, err)
	target := declare(best{})
	require.NoError(t, target.decode(encoded))
	assert.Equal(t, &whole, target[0].Interface())
}

func BenchmarkChecksum(b *testing.B) {
	selection := make(indices, 200_000)
	for i := range selection {
		selection[i] = i
	}

	list := declare(selection)
	for b.Loop() {
		list.checksum()
	}
}
