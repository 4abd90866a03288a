package links

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// newMatrix returns the matrix with the given bandwidths below its diagonal, starting with row 1.
func newMatrix(rows ...[]float64) matrix {
	m := make(matrix, len(rows)+1)
	for a := range m {
		m[a] = make([]sample, len(m))
	}

	for i, row := range rows {
		for b, gbPerS := range row {
			m[i+1][b].gbPerS = gbPerS
			m[b][i+1].gbPerS = gbPerS
		}
	}
	return m
}

func TestInferRacks(t *testing.T) {
	twoOfTwo := []string{"rack1", "rack1", "rack2", "rack2"}
	for _, test := range []struct {
		name       string
		bandwidths [][]float64
		want       []string
	}{
		{"two racks", [][]float64{{10}, {5.9, 5.9}, {5.9, 5.9, 10}}, twoOfTwo},
		{"fast uplinks", [][]float64{{10}, {6.1, 6.1}, {6.1, 6.1, 10}}, nil},
		{"numbered by their lowest host", [][]float64{{1}, {1, 10}, {10, 1, 1}}, []string{"rack1", "rack2", "rack2", "rack1"}},
		{"connected through another host", [][]float64{{0}, {0, 0}, {10, 10, 0}}, []string{"rack1", "rack1", "rack2", "rack1"}},
		{"a slow NIC", [][]float64{{10}, {10, 10}, {1, 1, 1}}, nil},
		{"a slow NIC in the first host", [][]float64{{1}, {1, 10}, {1, 10, 10}}, nil},
		{"nothing measured", [][]float64{{0}, {0, 0}}, nil},
	} {
		assert.Equal(t, test.want, newMatrix(test.bandwidths...).inferRacks(), test.name)
	}
}
