package text

import (
	"fmt"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input"
)

// maxAliasBytes limits the text that the aliases of one YAML document repeat.
const maxAliasBytes = 32 << 20

// checkAliases returns an error if expanding the aliases in a YAML document would need too much memory. Package yaml
// limits only their number, and not the length of the strings that they repeat.
func checkAliases(document *yaml.Node) error {
	sizes := map[*yaml.Node]int{} // of the nodes with anchors, which precede their aliases
	repeated := 0

	var measure func(*yaml.Node) int
	measure = func(n *yaml.Node) int {
		if n.Kind == yaml.AliasNode {
			repeated = min(repeated+sizes[n.Alias], maxAliasBytes+1)
			return sizes[n.Alias]
		}

		size := 1 + len(n.Value)
		for _, child := range n.Content {
			size = min(size+measure(child), maxAliasBytes+1)
		}
		if n.Anchor != "" {
			sizes[n] = size
		}
		return size
	}

	measure(document)
	if repeated > maxAliasBytes {
		return fmt.Errorf("%w: its aliases repeat more than %d MiB", input.ErrTooLarge, maxAliasBytes>>20)
	}
	return nil
}

// NextDocument returns the next document of decoder, whose aliases are safe to expand. At the end, it returns io.EOF.
func NextDocument(decoder *yaml.Decoder) (*yaml.Node, error) {
	var document yaml.Node
	if err := decoder.Decode(&document); err != nil {
		return nil, err
	}
	return &document, checkAliases(&document)
}
