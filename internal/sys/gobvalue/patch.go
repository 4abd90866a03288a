package gobvalue

import (
	"encoding/gob"
	"errors"
	"fmt"
	"math"
	"reflect"
	"sync"
	"time"
)

// A patch tells the receiver how to restore what gob changes in a value. It is part of the wire format, and of
// the checkpoints of ddp/gomlx.
//
// Patches form a tree with the shape of the value, but only with the branches that lead to a change. Suppose that
// field 2 of a struct is a slice of options, and that field 0 of its element 5 points to false. gob omits that
// field, so it arrives as nil. The sender therefore adds this patch:
//
//	patch{Parts: []patch{{Index: 2, Parts: []patch{{Index: 5, Parts: []patch{{Index: 0}}}}}}}
//
// A pointer shares its patch with its target, and the receiver allocates the target if it is missing.
type patch struct {
	// Index is that of a field or an element. In the patch of a map's entry, it is keyIndex or elemIndex.
	Index int
	Parts []patch

	// Detail depends on the kind of the value:
	//
	//	float, complex  the signs of a zero, as negativeReal and negativeImag
	//	slice           emptySlice if it is empty but not nil
	//	map             its length, which is 0 only for nil
	//	interface       the number of pointers in the type that it holds
	Detail int
	// Name is the label of the type that an interface holds, if the receiver must compare it, or the name of a
	// time's zone. See zonePatch for the Detail of a time.
	Name string

	key *reflect.Value // points to the key of a map's entry; see encode
}

const (
	keyIndex, elemIndex        = 0, 1
	negativeReal, negativeImag = 1, 2
	emptySlice                 = 1
)

// encode writes p, and then the keys of the entries that it changes, in the order in which apply needs them. Entries
// have no index, and the keys cannot be fields of a patch because their types need not be registered.
func (p *patch) encode(encoder *gob.Encoder) error {
	if err := encoder.Encode(p); err != nil {
		return err
	}
	return p.encodeKeys(encoder)
}

func (p *patch) encodeKeys(encoder *gob.Encoder) error {
	if p.key != nil {
		if err := encoder.EncodeValue(*p.key); err != nil {
			return err
		}
	}
	for i := range p.Parts {
		if err := p.Parts[i].encodeKeys(encoder); err != nil {
			return err
		}
	}
	return nil
}

// apply restores v, which gob has decoded. It reads the keys of maps from decoder. It panics if p does not fit v.
func (p *patch) apply(v reflect.Value, decoder *gob.Decoder) error {
	for v.Kind() == reflect.Pointer {
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		v = v.Elem()
	}

	switch v.Kind() {
	case reflect.Float32, reflect.Float64:
		v.SetFloat(p.signedZero(negativeReal))
	case reflect.Complex64, reflect.Complex128:
		v.SetComplex(complex(p.signedZero(negativeReal), p.signedZero(negativeImag)))
	case reflect.Struct:
		return p.applyToStruct(v, decoder)
	case reflect.Array, reflect.Slice:
		return p.applyToElements(v, decoder)
	case reflect.Map:
		return p.applyToMap(v, decoder)
	case reflect.Interface:
		return p.applyToInterface(v, decoder)
	}
	return nil
}

func (p *patch) applyToStruct(v reflect.Value, decoder *gob.Decoder) error {
	if v.Type() == timeType {
		return p.applyZone(v.Addr().Interface().(*time.Time))
	}

	for i := range p.Parts {
		part := &p.Parts[i]
		if err := part.apply(v.Field(part.Index), decoder); err != nil {
			return inField(v.Type(), part.Index, err)
		}
	}
	return nil
}

func (p *patch) applyToElements(v reflect.Value, decoder *gob.Decoder) error {
	if v.Kind() == reflect.Slice && p.Detail == emptySlice {
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	}

	for i := range p.Parts {
		part := &p.Parts[i]
		if err := part.apply(v.Index(part.Index), decoder); err != nil {
			return inElement(part.Index, err)
		}
	}
	return nil
}

func (p *patch) applyToMap(v reflect.Value, decoder *gob.Decoder) error {
	if p.Detail == 0 {
		v.SetZero()
		return nil
	}

	for i := range p.Parts {
		if err := p.Parts[i].applyToEntry(v, decoder); err != nil {
			return err
		}
	}
	if v.Len() != p.Detail {
		return fmt.Errorf("the map has %d entries, want %d, because different keys have the same encoding", v.Len(), p.Detail)
	}
	return nil
}

// applyToEntry replaces an entry of the map m, because entries cannot be changed in place.
func (p *patch) applyToEntry(m reflect.Value, decoder *gob.Decoder) error {
	key := reflect.New(m.Type().Key()).Elem()
	if err := decoder.DecodeValue(key.Addr()); err != nil {
		return inKey(err)
	}
	elem := m.MapIndex(key)
	if !elem.IsValid() {
		return inEntry(key, errors.New("the key does not equal its own copy; use a string or an integer as the key"))
	}
	m.SetMapIndex(key, reflect.Value{})

	entry := [...]reflect.Value{keyIndex: key, elemIndex: pointerToCopy(elem).Elem()}
	for i := range p.Parts {
		part := &p.Parts[i]
		if err := part.apply(entry[part.Index], decoder); err != nil {
			return inEntry(key, err)
		}
	}
	m.SetMapIndex(entry[keyIndex], entry[elemIndex])
	return nil
}

func (p *patch) applyToInterface(v reflect.Value, decoder *gob.Decoder) error {
	if v.IsNil() {
		return nil // the patch is that of a pointer to v
	}

	base, pointers := stripPointers(v.Elem().Type())
	if own := describeType(base).Label; p.Name != "" && p.Name != own {
		return fmt.Errorf("the sender has %s, but the receiver has %s; define the type alike in both programs", p.Name, own)
	}

	held := pointerToCopy(v.Elem()).Elem()
	if len(p.Parts) > 0 {
		if err := p.Parts[0].apply(held, decoder); err != nil {
			return err
		}
	}

	for ; pointers > p.Detail; pointers-- {
		held = held.Elem()
	}
	for ; pointers < p.Detail; pointers++ {
		held = pointerToCopy(held)
	}
	v.Set(held)
	return nil
}

// pointerToCopy returns a pointer to a new variable with the value v.
func pointerToCopy(v reflect.Value) reflect.Value {
	pointer := reflect.New(v.Type())
	pointer.Elem().Set(v)
	return pointer
}

// negativeZeros returns the Detail of a patch if v is a floating-point or complex zero with a negative sign, or else 0.
func negativeZeros(v reflect.Value) (signs int) {
	var c complex128
	switch {
	case v.CanFloat():
		c = complex(v.Float(), 0)
	case v.CanComplex():
		c = v.Complex()
	}

	if c == 0 && math.Signbit(real(c)) {
		signs |= negativeReal
	}
	if c == 0 && math.Signbit(imag(c)) {
		signs |= negativeImag
	}
	return signs
}

func (p *patch) signedZero(sign int) float64 {
	if p.Detail&sign != 0 {
		return math.Copysign(0, -1)
	}
	return 0
}

var timeType = reflect.TypeFor[time.Time]()

// zonePatch returns the patch that restores the zone of t, of which gob sends only the offset.
//
// The Detail of a time is its offset in seconds. Name is the name of a fixed zone. The patch for any other zone has
// one part instead, whose Name the receiver looks up in its database of time zones.
func zonePatch(t time.Time) *patch {
	location := t.Location()
	if location == time.UTC {
		return nil
	}

	// gob restores the local zone if the receiver's has the same offset. It garbles the seconds of a negative offset.
	abbreviation, offset := t.Zone()
	if location == time.Local && offset%60 == 0 {
		return nil
	}

	start, end := t.ZoneBounds()
	isFixed := start.IsZero() && end.IsZero() && abbreviation == location.String()
	if isFixed || location == time.Local {
		return &patch{Detail: offset, Name: abbreviation}
	}
	return &patch{Detail: offset, Parts: []patch{{Name: location.String()}}}
}

func (p *patch) applyZone(t *time.Time) error {
	if len(p.Parts) == 0 {
		*t = t.In(time.FixedZone(p.Name, p.Detail))
		return nil
	}

	location, err := loadLocation(p.Parts[0].Name)
	if err != nil {
		return fmt.Errorf("%w; import time/tzdata, or send the time in UTC", err)
	}
	*t = t.In(location)
	if _, offset := t.Zone(); offset != p.Detail {
		return fmt.Errorf("zone %v has an offset of %d s on the receiver, want %d s; send the time in UTC", location, offset, p.Detail)
	}
	return nil
}

var locations sync.Map // name to *time.Location

// loadLocation is like [time.LoadLocation], but reads each file only once.
func loadLocation(name string) (*time.Location, error) {
	if cached, ok := locations.Load(name); ok {
		return cached.(*time.Location), nil
	}

	location, err := time.LoadLocation(name)
	if err != nil {
		return nil, err
	}
	cached, _ := locations.LoadOrStore(name, location)
	return cached.(*time.Location), nil
}
