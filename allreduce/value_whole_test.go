package allreduce_test

import (
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// dump returns a text that tells apart all that a copy must preserve. Unlike reflect.DeepEqual, it sees the sign of
// a zero, and ignores the caches of a time zone.
func dump(v reflect.Value) string {
	var parts []string
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return "nil"
		}
		return fmt.Sprintf("%v(%s)", v.Elem().Type(), dump(v.Elem()))
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			t := v.Interface().(time.Time)
			return fmt.Sprint(t.UnixNano(), t.Location(), t.Format(" MST -07:00:00"), t.AddDate(0, 6, 0).Format(" MST"))
		}
		for field, value := range v.Fields() {
			parts = append(parts, field.Name+":"+dump(value))
		}
	case reflect.Slice, reflect.Array, reflect.Map:
		if v.Kind() != reflect.Array && v.IsNil() {
			return "nil"
		}
		for key, elem := range v.Seq2() {
			parts = append(parts, dump(key)+":"+dump(elem))
		}
		slices.Sort(parts)
	default:
		return fmt.Sprintf("%#v", v)
	}
	return "{" + strings.Join(parts, " ") + "}"
}

func dumpOf[T any](value T) string { return dump(reflect.ValueOf(&value).Elem()) }

// copyInAllCalls returns the result and the error of each call for values, when both ranks of g pass value.
func copyInAllCalls[T any](ctx context.Context, g *allreduce.Group, value T) (copies []T, errs []error) {
	peer := 1 - g.Rank()
	record := func(err error, values ...T) {
		errs = append(errs, err)
		if err == nil {
			copies = append(copies, values...)
		}
	}

	one, err := allreduce.BroadcastValue(ctx, g, value, 0)
	record(err, one)
	all, err := allreduce.GatherValue(ctx, g, value, 1)
	record(err, all...)
	all, err = allreduce.AllGatherValue(ctx, g, value)
	record(err, all...)
	parts, err := allreduce.Exchange(ctx, g, [][]T{{value}, {value}})
	record(err, slices.Concat(parts...)...)

	sent := make(chan error, 1)
	go func() { sent <- allreduce.SendValue(ctx, g, value, peer, 0) }()
	one, _, err = allreduce.RecvValue[T](ctx, g, peer, 0)
	record(err, one)
	record(<-sent)
	return copies, errs
}

// checkWhole checks that all calls deliver value, and leave it unchanged.
func checkWhole[T any](ctx context.Context, t *testing.T, g *allreduce.Group, value T) {
	want := dumpOf(value)
	copies, errs := copyInAllCalls(ctx, g, value)
	assert.NoError(t, errors.Join(errs...), want)
	for _, got := range append(copies, value) {
		assert.Equal(t, want, dumpOf(got))
	}
}

// checkRefused checks that all calls return an ErrInvalid with the text want.
func checkRefused[T any](ctx context.Context, t *testing.T, g *allreduce.Group, value T, want string) {
	_, errs := copyInAllCalls(ctx, g, value)
	for _, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrInvalid, want)
		assert.ErrorContains(t, err, want)
	}
}

type boxOf[T any] struct{ Field T }

func boxed[T any](field T) boxOf[T] { return boxOf[T]{field} }

// An event inherits the encoding of its time.
type event struct {
	time.Time
	Name string
}

// A namedEvent embeds a time too, but has its own encoding, which omits a cache.
type namedEvent struct {
	time.Time
	name, cache string
}

func (e namedEvent) GobEncode() ([]byte, error) {
	return fmt.Appendf(nil, "%d %q", e.UnixNano(), e.name), nil
}

func (e *namedEvent) GobDecode(data []byte) error {
	var nanoseconds int64
	_, err := fmt.Sscanf(string(data), "%d %q", &nanoseconds, &e.name)
	e.Time = time.Unix(0, nanoseconds)
	return err
}

type encodeOnly struct{ Text string }

func (e encodeOnly) MarshalBinary() ([]byte, error) { return []byte(e.Text), nil }

type decodesCopy struct{ encodeOnly }

func (decodesCopy) UnmarshalBinary([]byte) error { return nil }

// A stringerByPointer is registered as a value, which is no fmt.Stringer.
type stringerByPointer struct{ Text string }

func (s *stringerByPointer) String() string { return s.Text }

func sampleTimes(t *testing.T) []time.Time {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)

	times := []time.Time{{}}
	for _, zone := range []*time.Location{time.UTC, time.Local, berlin, time.FixedZone("", 0), time.FixedZone("LMT", -3723)} {
		times = append(times, time.Unix(1_700_000_000, 5).In(zone))
	}
	return times
}

func TestOrdinaryValuesArriveWhole(t *testing.T) {
	const text = `{"rate": 0.1, "optimizer": {"name": "adam", "betas": [0, null, [], {}]}, "seed": null, "tags": []}`
	var settings, numbers map[string]any
	require.NoError(t, json.Unmarshal([]byte(text), &settings))
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	require.NoError(t, decoder.Decode(&numbers))

	type guarded struct {
		Word     string
		OnChange func()
		mu       sync.Mutex
	}
	unlocked := &guarded{Word: "ring"}
	unlocked.mu.Lock()
	unlocked.mu.Unlock() //nolint:staticcheck // a mutex that has been used is zero again

	times := sampleTimes(t)
	berlin := times[3]
	shared := &boxOf[[]boxOf[*int]]{slices.Repeat([]boxOf[*int]{{new(0)}}, 300)} // large enough for the walk to remember

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		checkWhole(ctx, t, g, settings)
		checkWhole(ctx, t, g, numbers)
		checkWhole(ctx, t, g, boxed(new(0.0)))
		checkWhole(ctx, t, g, map[string]any{"dropout": new(0.0)})
		checkWhole(ctx, t, g, unlocked)
		checkWhole(ctx, t, g, times)
		checkWhole(ctx, t, g, event{Time: berlin})
		checkWhole(ctx, t, g, namedEvent{Time: berlin, name: "start"})
		checkWhole(ctx, t, g, map[time.Time]boxOf[*bool]{berlin: {new(false)}, times[1].Add(1): {new(false)}})
		checkWhole(ctx, t, g, slices.Repeat([]*boxOf[[]boxOf[*int]]{shared}, 3))
		checkCopy(ctx, t, g, map[netip.Addr][]int{netip.IPv6Loopback(): {}})

		got, err := allreduce.BroadcastValue(ctx, g, namedEvent{Time: berlin, name: "start", cache: "omitted"}, 0)
		assert.Equal(t, dumpOf(namedEvent{Time: berlin, name: "start"}), dumpOf(got))
		return err
	}))
}

func TestValueErrorsNameTheField(t *testing.T) {
	type unregistered struct{ X int }
	type base struct{ Rate float64 }
	type derived struct {
		Name string
		base
	}
	type nestedEvent struct{ event }
	type guarded struct {
		sync.Mutex
		Name string
	}
	type hooks struct {
		Name string
		Done chan int
	}
	type link struct {
		Next  *link
		count int
	}
	list := &link{count: 1}
	for range 1000 {
		list = &link{Next: list}
	}
	gob.Register(stringerByPointer{})
	now := time.Now()

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		checkRefused(ctx, t, g, derived{base: base{1}}, ".base: the field is unexported")
		checkRefused(ctx, t, g, derived{base: base{math.Copysign(0, -1)}}, ".base: the field is unexported")
		checkRefused(ctx, t, g, list, ".Next.count: the field is unexported")
		checkRefused(ctx, t, g, map[string][]hooks{"a": {{}, {Done: make(chan int)}}}, `["a"][1].Done: a function or channel`)
		checkRefused(ctx, t, g, boxed([]func(){}), ".Field[]: a func() cannot be sent")
		checkRefused(ctx, t, g, &guarded{}, ".Mutex: sync.Mutex has no exported fields")
		checkRefused(ctx, t, g, boxed(errors.New("failed")), ".Field: errors.errorString has no exported fields; send the text")
		checkRefused(ctx, t, g, boxed([]*big.Int{big.NewInt(1), nil}), ".Field[1]: a nil pointer")
		checkRefused(ctx, t, g, boxed(map[int]*int{7: nil}), ".Field[7]: a nil pointer")
		checkRefused(ctx, t, g, boxed(new(*int)), ".Field: a nil pointer")
		checkRefused(ctx, t, g, boxed(map[*int]bool{new(1): true}), ".Field[key]: the key holds a pointer")
		checkRefused(ctx, t, g, boxed[any](unregistered{}), ".Field: type allreduce_test.unregistered is not registered")
		checkRefused(ctx, t, g, boxed[fmt.Stringer](&stringerByPointer{}), ".Field: it holds a *allreduce_test.stringerByPointer")
		checkRefused(ctx, t, g, boxed(event{now, "start"}), ".Field.Name: the field would be lost")
		checkRefused(ctx, t, g, nestedEvent{event{now, "start"}}, ".event.Name: the field would be lost")
		checkRefused(ctx, t, g, boxed(encodeOnly{}), ".Field: allreduce_test.encodeOnly needs both")
		checkRefused(ctx, t, g, boxed(decodesCopy{encodeOnly{"x"}}), ".Field: allreduce_test.decodesCopy cannot decode itself")
		checkRefused(ctx, t, g, map[int]big.Int{7: {}}, "[7]: big.Int can encode itself")
		checkRefused(ctx, t, g, boxed([]fragileValue{"good", "encode"}), ".Field[1]: too fragile")
		checkRefused(ctx, t, g, boxed[fragileValue]("panic in encode"), ".Field: panic: shattered")
		return g.Barrier(ctx)
	}))
}

func TestLossesThatOnlyTheReceiverSees(t *testing.T) {
	// This is a file in the format TZif, for a zone that is an hour ahead of UTC.
	header := "TZif" + strings.Repeat("\x00", 32) + "\x00\x00\x00\x01\x00\x00\x00\x04"
	inZone := func(name string) boxOf[any] {
		zone, err := time.LoadLocationFromTZData(name, []byte(header+"\x00\x00\x0e\x10\x00\x00CET\x00"))
		require.NoError(t, err)
		return boxed[any](time.Unix(0, 0).In(zone))
	}
	gob.Register(time.Time{})
	gob.Register(map[float64][]int{})
	gob.Register(map[time.Time]int{})
	now := time.Now()

	for want, bad := range map[string]boxOf[any]{
		".Field: unknown time zone Nowhere":               inZone("Nowhere"),
		".Field: zone Asia/Tokyo has an offset of 32400 ": inZone("Asia/Tokyo"),
		".Field[NaN]: the key does not equal":             {map[float64][]int{math.NaN(): {}}},
		".Field: the map has 1 entries, want 2":           {map[time.Time]int{now: 1, now.Round(0): 2}},
	} {
		for name, call := range sorted(valueCalls[boxOf[any]](0)) {
			errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error { return call(ctx, g, bad) })
			for _, err := range errs {
				assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
				assert.ErrorContains(t, err, want, name)
			}
		}
	}
}

// Two names of equal length let the test turn a message into one from a program with another version of a type.
func TestTypeInInterfaceDiffersOnReceiver(t *testing.T) {
	type oldTask struct{ Prompt string }
	type newTask struct{ Prompt, Model string }
	gob.RegisterName("task v1", oldTask{})
	gob.RegisterName("task v2", newTask{})

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			message, _, err := allreduce.RecvNew[byte](ctx, g, 1<<20, 0, 0)
			message = []byte(strings.Replace(string(message), "task v2", "task v1", 1))
			return errors.Join(err, allreduce.SendTagged(ctx, g, message, 0, 0))
		}

		assert.NoError(t, allreduce.SendValue(ctx, g, boxed[any](newTask{"hello", "large"}), 1, 0))
		_, _, err := allreduce.RecvValue[boxOf[any]](ctx, g, 1, 0)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "value.Field: the sender has allreduce_test.newTask")
		return nil
	}))
}

func TestExchangeComparesUnexportedFields(t *testing.T) {
	type pair struct{ left, right int32 }
	first := [][]pair{{{1, 2}}, {{1, 2}}}

	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) (err error) {
		type pair struct{ right, left int32 }
		if g.Rank() == 0 {
			_, err = allreduce.Exchange(ctx, g, first)
		} else {
			_, err = allreduce.Exchange(ctx, g, [][]pair{{{2, 1}}, {{2, 1}}})
		}
		return err
	})
	for _, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
	}
}

// A specimen is a type that contains itself and has an unexported field, which package reflect cannot make.
type specimen struct {
	Extra    any
	Children []specimen
	Next     *specimen
	secret   int
}

// A valueGenerator makes random types and values, which are mostly zero, empty or otherwise hard for gob.
type valueGenerator struct {
	*rand.Rand
	times []time.Time

	mayFail bool   // the value may get one part that cannot be sent
	fault   string // the path to that part
}

var (
	leafTypes = []reflect.Type{
		reflect.TypeFor[bool](), reflect.TypeFor[int](), reflect.TypeFor[uint8](), reflect.TypeFor[string](),
		reflect.TypeFor[float32](), reflect.TypeFor[float64](), reflect.TypeFor[complex128](),
		reflect.TypeFor[time.Time](), reflect.TypeFor[any](), reflect.TypeFor[specimen](), reflect.TypeFor[struct{}](),
	}
	keyTypes = []reflect.Type{reflect.TypeFor[int](), reflect.TypeFor[string](), reflect.TypeFor[boxOf[float64]]()}

	// heldTypes are the types in interfaces. gob knows them with another number of pointers, or as they are.
	heldTypes = []reflect.Type{
		reflect.TypeFor[float64](), reflect.TypeFor[*int](), reflect.TypeFor[[]string](), reflect.TypeFor[[]any](),
		reflect.TypeFor[map[string]any](), reflect.TypeFor[specimen](), reflect.TypeFor[*specimen](),
	}
)

func (gen *valueGenerator) randomType(depth int) reflect.Type {
	if depth == 0 {
		return pick(gen.Rand, leafTypes...)
	}

	part := func() reflect.Type { return gen.randomType(gen.IntN(depth)) }
	switch gen.IntN(6) {
	case 0:
		return reflect.PointerTo(part())
	case 1:
		return reflect.SliceOf(part())
	case 2:
		return reflect.ArrayOf(gen.IntN(3), part())
	case 3:
		return reflect.MapOf(pick(gen.Rand, keyTypes...), part())
	default:
		return reflect.StructOf([]reflect.StructField{{Name: "A", Type: part()}, {Name: "B", Type: reflect.PointerTo(part())}})
	}
}

// fails reports whether the part at path is the one that cannot be sent.
func (gen *valueGenerator) fails(path string) bool {
	if !gen.mayFail || gen.fault != "" || gen.IntN(4) > 0 {
		return false
	}
	gen.fault = path + ": "
	return true
}

// value returns a random value of type t for the part at path.
func (gen *valueGenerator) value(t reflect.Type, path string, depth int, isField bool) reflect.Value {
	v := reflect.New(t).Elem()
	number := func() float64 { return pick(gen.Rand, 0, math.Copysign(0, -1), 1.5, math.Inf(-1), math.NaN()) }
	isNil := depth <= 0 || gen.IntN(4) == 0

	switch t.Kind() {
	case reflect.Bool:
		v.SetBool(gen.IntN(2) == 0)
	case reflect.Int, reflect.Uint8:
		v.Set(reflect.ValueOf(gen.IntN(3)).Convert(t))
	case reflect.String:
		v.SetString(pick(gen.Rand, "", "a", "\xff"))
	case reflect.Float32, reflect.Float64:
		v.SetFloat(number())
	case reflect.Complex128:
		v.SetComplex(complex(number(), number()))
	case reflect.Struct:
		gen.fillStruct(v, path, depth)
	case reflect.Pointer:
		if isField && isNil || !isField && gen.fails(path) {
			return v
		}
		v.Set(gen.value(t.Elem(), path, depth-1, false).Addr())
	case reflect.Interface:
		if !isNil {
			v.Set(gen.value(pick(gen.Rand, heldTypes...), path, depth-1, false))
		}
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice && !isNil {
			length := gen.IntN(3)
			v.Set(reflect.MakeSlice(t, length, length))
		}
		for i := range v.Len() {
			v.Index(i).Set(gen.value(t.Elem(), fmt.Sprintf("%s[%d]", path, i), depth-1, false))
		}
	case reflect.Map:
		if !isNil {
			gen.fillMap(v, path, depth)
		}
	}
	return v
}

func (gen *valueGenerator) fillStruct(v reflect.Value, path string, depth int) {
	switch target := v.Addr().Interface().(type) {
	case *time.Time:
		*target = pick(gen.Rand, gen.times...)
		return
	case *specimen:
		if gen.fails(path + ".secret") {
			target.secret = 1
		}
	}

	for field, value := range v.Fields() {
		if field.IsExported() {
			value.Set(gen.value(field.Type, path+"."+field.Name, depth-1, true))
		}
	}
}

func (gen *valueGenerator) fillMap(v reflect.Value, path string, depth int) {
	v.Set(reflect.MakeMap(v.Type()))
	for range gen.IntN(4) {
		key := gen.value(v.Type().Key(), "", 0, false)
		if !key.Equal(key) || v.MapIndex(key).IsValid() {
			continue
		}

		step := fmt.Sprintf("[%v]", key)
		if key.Kind() == reflect.String {
			step = fmt.Sprintf("[%q]", key)
		}
		v.SetMapIndex(key, gen.value(v.Type().Elem(), path+step, depth-1, false))
	}
}

var generatedTypes sync.Map // those that TestRandomValuesArriveWholeOrNameTheField has registered

func TestRandomValuesArriveWholeOrNameTheField(t *testing.T) {
	gob.Register(&specimen{})
	gen := &valueGenerator{Rand: testenv.Rand(t), times: sampleTimes(t)}

	values := make([]any, 500)
	faults := make([]string, len(values))
	for i := range values {
		// A type that is made at run time can reach the calls only in an interface.
		typ := reflect.StructOf([]reflect.StructField{{Name: "Root", Type: gen.randomType(4)}})
		if _, isKnown := generatedTypes.LoadOrStore(typ, true); !isKnown {
			gob.RegisterName(fmt.Sprintf("generated %p", typ), reflect.Zero(typ).Interface())
		}

		gen.mayFail = i%2 == 0
		gen.fault = ""
		values[i] = gen.value(typ, "", 7, false).Interface()
		faults[i] = gen.fault
	}

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		for i, value := range values {
			if faults[i] == "" {
				checkWhole(ctx, t, g, value)
			} else {
				checkRefused(ctx, t, g, value, faults[i])
			}
		}
		return nil
	}))
}

func TestMarshalValue(t *testing.T) {
	type options struct {
		Dropout *float64
		Layers  int
		hidden  int
	}
	data, err := allreduce.MarshalValue(&options{Dropout: new(0.0)})
	require.NoError(t, err)

	got := options{Layers: 3}
	require.Error(t, allreduce.UnmarshalValue(data[:len(data)-1], &got))
	assert.Equal(t, options{Layers: 3}, got)
	require.NoError(t, allreduce.UnmarshalValue(data, &got))
	assert.Equal(t, options{Dropout: new(0.0)}, got)

	_, err = allreduce.MarshalValue(&options{hidden: 1})
	assert.ErrorContains(t, err, "value.hidden")
	_, err = allreduce.MarshalValue(got)
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorIs(t, allreduce.UnmarshalValue(data, nil), allreduce.ErrInvalid)
}
