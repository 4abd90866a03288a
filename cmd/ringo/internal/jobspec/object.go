package jobspec

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input"
)

// Object is an editable part of a YAML document. The zero value is a missing part, which can be read
// but not edited.
type Object struct {
	node *yaml.Node // the Content of a mapping alternates keys and values
	err  *error     // collects the errors of all edits of a manifest
}

// Get returns the value at a path of keys.
func (o Object) Get(path ...string) Object {
	for _, key := range path {
		i := slices.Index(o.Keys(), key)
		if i < 0 {
			return Object{}
		}
		o.node = o.node.Content[2*i+1]
	}
	return o
}

// find returns the value at a path whose keys are separated by dots. The empty path leads nowhere.
func (o Object) find(path string) Object {
	if path == "" {
		return Object{}
	}
	return o.Get(strings.Split(path, ".")...)
}

// Keys returns the keys of a mapping.
func (o Object) Keys() (keys []string) {
	if !o.is(yaml.MappingNode) {
		return nil
	}
	for i := 0; i < len(o.node.Content); i += 2 {
		keys = append(keys, o.node.Content[i].Value)
	}
	return keys
}

// has reports whether o is a mapping with the given key.
func (o Object) has(key string) bool { return slices.Contains(o.Keys(), key) }

// Items returns the elements of a sequence.
func (o Object) Items() (items []Object) {
	if !o.is(yaml.SequenceNode) {
		return nil
	}
	for _, item := range o.node.Content {
		items = append(items, Object{node: item, err: o.err})
	}
	return items
}

// Text returns the scalar at path, or "".
func (o Object) Text(path ...string) string {
	value := o.Get(path...)
	if !value.is(yaml.ScalarNode) || value.node.Tag == nullTag {
		return ""
	}
	return value.node.Value
}

const nullTag = "!!null"

func (o Object) is(kind yaml.Kind) bool { return o.node != nil && o.node.Kind == kind }

// Decode stores o in v, following the rules of encoding/json.
func (o Object) Decode(v any) error {
	if o.node == nil {
		return nil
	}

	var value any
	if err := o.node.Decode(&value); err != nil {
		return err
	}
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return input.UnmarshalJSON(text, v)
}

// At returns the value at a path of keys, which it creates if necessary.
func (o Object) At(path ...string) Object {
	for _, key := range path {
		o = o.as(yaml.MappingNode)
		if !o.has(key) {
			keyNode := &yaml.Node{Kind: yaml.ScalarNode, Value: key}
			null := &yaml.Node{Kind: yaml.ScalarNode, Tag: nullTag}
			o.node.Content = append(o.node.Content, keyNode, null)
		}
		o = o.Get(key)
	}
	return o
}

// as converts a null value to the given kind. If o has another kind, it records an error and
// returns a detached value.
func (o Object) as(kind yaml.Kind) Object {
	if o.node.Tag == nullTag {
		o.node.Kind = kind
		o.node.Tag = ""
		o.node.Value = ""
	}
	if o.node.Kind != kind {
		o.recordError(fmt.Errorf("line %d: a value of type %s is not valid here", o.node.Line, o.node.Tag))
		o.node = &yaml.Node{Kind: kind}
	}
	return o
}

// recordError keeps err for [Manifest.Encode], so that edits need not be checked one by one.
func (o Object) recordError(err error) {
	*o.err = errors.Join(*o.err, err)
}

// Set replaces the value of o.
func (o Object) Set(value any) {
	comment := o.node.LineComment // Encode overwrites the whole node
	if err := o.node.Encode(value); err != nil {
		o.recordError(err)
	}
	o.node.LineComment = comment
}

// Append appends a value to a sequence and returns the new item.
func (o Object) Append(value any) Object {
	o = o.as(yaml.SequenceNode)
	item := Object{node: &yaml.Node{}, err: o.err}
	item.Set(value)
	o.node.Content = append(o.node.Content, item.node)
	return item
}

// expand returns a copy of n without aliases and merge keys, so that an edit affects only one place.
// It also avoids the scalar styles that the encoder does not reproduce faithfully. If block is set,
// the copy uses block style.
func expand(n *yaml.Node, block bool) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return expand(n.Alias, block)
	}

	c := *n
	c.Anchor = ""
	c.Content = nil
	normalizeStyle(&c, block)

	if n.Kind == yaml.MappingNode {
		expandEntries(&c, n, block)
		return &c
	}
	for _, child := range n.Content {
		c.Content = append(c.Content, expand(child, block))
	}
	return &c
}

// normalizeStyle gives n a style that keeps its value when it is encoded and read by Kubernetes.
func normalizeStyle(n *yaml.Node, block bool) {
	multilineWithLeadingSpace := strings.Contains(n.Value, "\n") && strings.ContainsAny(n.Value[:1], " \t\n")
	switch {
	case n.Tag == nullTag && n.Value == "":
		n.Value = "null"
	case n.Tag == "!!timestamp": // a string to Kubernetes
		n.Tag = "!!str"
		n.Style = yaml.DoubleQuotedStyle
	case multilineWithLeadingSpace:
		n.Style = yaml.DoubleQuotedStyle
	case n.Style == yaml.FoldedStyle:
		n.Style = yaml.LiteralStyle
	case block:
		n.Style &^= yaml.FlowStyle
	}
}

// expandEntries adds the expanded entries of the mapping src to dst. As YAML specifies for the merge
// key "<<", src's own entries override merged ones, and earlier merged entries override later ones.
func expandEntries(dst, src *yaml.Node, block bool) {
	var merged []Object
	for entry := range slices.Chunk(src.Content, 2) {
		key, value := entry[0], entry[1]
		if key.Tag != "!!merge" {
			dst.Content = append(dst.Content, expand(key, block), expand(value, block))
			continue
		}
		// The value is a mapping or a list of them. A mapping has no items, and a list has no keys.
		source := Object{node: expand(value, block)}
		merged = append(merged, source)
		merged = append(merged, source.Items()...)
	}

	result := Object{node: dst}
	for _, source := range merged {
		for i, key := range source.Keys() {
			if !result.has(key) {
				dst.Content = append(dst.Content, source.node.Content[2*i], source.node.Content[2*i+1])
			}
		}
	}
}
