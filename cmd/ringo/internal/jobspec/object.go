package jobspec

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Object is an editable part of a YAML document. The zero value is a missing part, which can be read
// but not edited.
type Object struct {
	node *yaml.Node
	err  *error // collects the errors of all edits of a manifest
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

// Keys returns the keys of a mapping.
func (o Object) Keys() (keys []string) {
	for i := 0; o.is(yaml.MappingNode) && i < len(o.node.Content); i += 2 {
		keys = append(keys, o.node.Content[i].Value)
	}
	return keys
}

// Items returns the elements of a sequence.
func (o Object) Items() (items []Object) {
	for i := 0; o.is(yaml.SequenceNode) && i < len(o.node.Content); i++ {
		items = append(items, Object{o.node.Content[i], o.err})
	}
	return items
}

// Text returns the scalar at path, or "".
func (o Object) Text(path ...string) string {
	if o = o.Get(path...); o.is(yaml.ScalarNode) && o.node.Tag != nullTag {
		return o.node.Value
	}
	return ""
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
	return json.Unmarshal(text, v)
}

// At returns the value at a path of keys, which it creates if necessary.
func (o Object) At(path ...string) Object {
	for _, key := range path {
		if o = o.as(yaml.MappingNode); o.Get(key).node == nil {
			o.node.Content = append(o.node.Content,
				&yaml.Node{Kind: yaml.ScalarNode, Value: key}, &yaml.Node{Kind: yaml.ScalarNode, Tag: nullTag})
		}
		o = o.Get(key)
	}
	return o
}

// as converts a null value to the given kind. If o has another kind, it records an error and
// returns a detached value.
func (o Object) as(kind yaml.Kind) Object {
	if o.node.Tag == nullTag {
		o.node.Kind, o.node.Tag, o.node.Value = kind, "", ""
	}
	if o.node.Kind != kind {
		*o.err = errors.Join(*o.err, fmt.Errorf("line %d: a value of type %s is not valid here", o.node.Line, o.node.Tag))
		o.node = &yaml.Node{Kind: kind}
	}
	return o
}

// Set replaces the value of o.
func (o Object) Set(value any) {
	comment := o.node.LineComment
	*o.err = errors.Join(*o.err, o.node.Encode(value))
	o.node.LineComment = comment
}

// Append appends a value to a sequence.
func (o Object) Append(value any) {
	o = o.as(yaml.SequenceNode)
	item := Object{&yaml.Node{}, o.err}
	item.Set(value)
	o.node.Content = append(o.node.Content, item.node)
}

// expand returns a copy of n without aliases and merge keys, so that an edit affects only one place.
// It also avoids the scalar styles that the encoder does not reproduce faithfully. If block is set,
// the copy uses block style.
func expand(n *yaml.Node, block bool) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return expand(n.Alias, block)
	}
	c := *n
	c.Anchor, c.Content = "", nil
	switch {
	case c.Tag == nullTag && c.Value == "":
		c.Value = "null"
	case c.Tag == "!!timestamp": // a string to Kubernetes
		c.Tag, c.Style = "!!str", yaml.DoubleQuotedStyle
	case strings.Contains(c.Value, "\n") && strings.ContainsAny(c.Value[:1], " \t\n"):
		c.Style = yaml.DoubleQuotedStyle
	case c.Style == yaml.FoldedStyle:
		c.Style = yaml.LiteralStyle
	case block:
		c.Style &^= yaml.FlowStyle
	}
	var merged []Object
	for i := 0; i < len(n.Content); i++ {
		if n.Kind != yaml.MappingNode || i%2 == 1 || n.Content[i].Tag != "!!merge" {
			c.Content = append(c.Content, expand(n.Content[i], block))
			continue
		}
		i++
		source := Object{node: expand(n.Content[i], block)} // a mapping or a list of them
		merged = append(append(merged, source), source.Items()...)
	}
	for _, source := range merged {
		for i, key := range source.Keys() {
			if (Object{node: &c}).Get(key).node == nil {
				c.Content = append(c.Content, source.node.Content[2*i:2*i+2]...)
			}
		}
	}
	return &c
}
