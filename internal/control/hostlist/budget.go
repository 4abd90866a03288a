package hostlist

import "fmt"

// Limits on all lists of a Budget together.
const (
	maxTotalNames = 1 << 22
	maxTotalBytes = 1 << 26
)

// A Budget limits the names in an input that may have any number of lists. The zero value is ready to use.
type Budget struct{ names, bytes int }

// Expand is like the function [Expand], but also fails once the lists so far exceed 2^22 names or 64 MiB of names.
func (b *Budget) Expand(list string) ([]string, error) {
	names, err := Expand(list)
	b.names += len(names)
	for _, name := range names {
		b.bytes += len(name)
	}
	if b.names > maxTotalNames || b.bytes > maxTotalBytes {
		return nil, fmt.Errorf("the host lists have more than %d names, or more than %d MiB of names", maxTotalNames, maxTotalBytes>>20)
	}
	return names, err
}
