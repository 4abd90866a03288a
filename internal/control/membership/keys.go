package membership

import (
	"fmt"
	"hash/fnv"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// In the store, the public keys of all lineages are under publicKeys, and the others under privateKeys.
// allKeys covers both. A process therefore needs at most two watches, however many groups it is in: one of
// publicKeys, and one of allKeys while it is a coordinator.
const (
	allKeys     = "group/"
	publicKeys  = "group/public/"
	privateKeys = "group/private/"
)

// A lineage is the path element under which a sequence of groups keeps its keys. It has the form
// NAME-HASH-INDEX, followed by ",CHILD" for a subgroup.
type lineage string

// childSeparator never occurs in an escaped name.
const childSeparator = ","

// rootLineage returns the index-th lineage with the given name.
func rootLineage(name string, index int) lineage {
	h := fnv.New32a() // the name may be long
	h.Write([]byte(name))
	short := url.PathEscape(strings.ToValidUTF8(name[:min(len(name), 32)], ""))
	return lineage(fmt.Sprintf("%s-%08x-%d", short, h.Sum32(), index))
}

// isFirstOfName reports whether the index of l's root is 0; see rootLineage.
func (l lineage) isFirstOfName() bool { return strings.HasSuffix(string(l.root()), "-0") }

// root returns the lineage that l descends from, or l itself.
func (l lineage) root() lineage {
	root, _, _ := strings.Cut(string(l), childSeparator)
	return lineage(root)
}

// child returns the lineage of a subgroup. name must be unique among all descendants of the root.
func (l lineage) child(name string) lineage { return l.root() + childSeparator + lineage(name) }

func (l lineage) isChild() bool { return l != l.root() }

// name returns the beginning of the name that was passed to rootLineage.
func (l lineage) name() string {
	escaped := string(l.root())
	for range 2 { // the index and the hash
		escaped = escaped[:max(0, strings.LastIndexByte(escaped, '-'))]
	}
	name, _ := url.PathUnescape(escaped) // "" for a key that this package did not write
	return name
}

// key returns the place in the store of one of the lineage's keys or prefixes.
func (l lineage) key(key string) string {
	if rest, ok := strings.CutPrefix(key, publicPrefix); ok {
		return publicKeys + string(l) + "/" + rest
	}
	return privateKeys + string(l) + "/" + key
}

// splitKey is the inverse of lineage.key.
func splitKey(stored string) (l lineage, key string, ok bool) {
	rest, isPublic := strings.CutPrefix(stored, publicKeys)
	if !isPublic {
		var isPrivate bool
		rest, isPrivate = strings.CutPrefix(stored, privateKeys)
		if !isPrivate {
			return "", "", false
		}
	}

	name, key, ok := strings.Cut(rest, "/")
	if isPublic {
		key = publicPrefix + key
	}
	return lineage(name), key, ok
}

// inStore returns tx with the keys that it has in the store.
func (l lineage) inStore(tx *txn) *txn {
	stored := new(txn)
	for _, c := range tx.conds {
		stored.when(l.key(c.Key), c.Revision)
	}
	for _, op := range tx.ops {
		op.Key = l.key(op.Key)
		stored.ops = append(stored.ops, op)
	}
	return stored
}

// A mirror is a local copy of the watched keys, sorted by lineage. A node that starts later gets its first
// snapshot from the mirror, without a watch of its own. A mirror is nil until the first snapshot has arrived.
type mirror map[lineage]map[string]rendezvous.KeyValue

// newMirror returns a mirror of keys that were read from the store.
func newMirror(kvs []rendezvous.KeyValue) mirror {
	m := mirror{}
	m.apply(rendezvous.Update{Put: kvs})
	return m
}

// apply adds the changes in u to m, and returns them by lineage.
func (m mirror) apply(u rendezvous.Update) map[lineage]rendezvous.Update {
	changes := map[lineage]rendezvous.Update{}
	for _, stored := range u.Deleted {
		l, key, ok := splitKey(stored)
		if !ok {
			continue
		}
		delete(m[l], key)
		if len(m[l]) == 0 {
			delete(m, l)
		}

		change := changes[l]
		change.Deleted = append(change.Deleted, key)
		changes[l] = change
	}

	for _, kv := range u.Put {
		l, key, ok := splitKey(kv.Key)
		if !ok {
			continue
		}
		kv.Key = key
		if m[l] == nil {
			m[l] = map[string]rendezvous.KeyValue{}
		}
		m[l][key] = kv

		change := changes[l]
		change.Put = append(change.Put, kv)
		changes[l] = change
	}
	return changes
}

// snapshot returns all keys of l.
func (m mirror) snapshot(l lineage) rendezvous.Update {
	return rendezvous.Update{Snapshot: true, Put: slices.Collect(maps.Values(m[l]))}
}

// view decodes the keys of l.
func (m mirror) view(l lineage) (*view, error) {
	v := new(view)
	return v, v.apply(m.snapshot(l))
}

// lineages returns the lineages that have keys, in order.
func (m mirror) lineages() []lineage { return slices.Sorted(maps.Keys(m)) }
