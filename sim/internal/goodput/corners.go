package goodput

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"

	"gonum.org/v1/gonum/mat"
)

// cornerFiles has the measured points between which the authors' program interpolates for places that nobody has measured. It takes SciPy's Delaunay
// triangulation of numbers of nodes, of GPUs and local batches. Points on a grid have many such triangulations, and jobs end at the published second
// with the same one only. So SciPy's choice is written down for each point that the authors' workloads reach and for which [linear] finds another
// time. A point has up to four corners; zeros are none.
//
//go:embed corners
var cornerFiles embed.FS

// readCorners finds the times at a model's points from those at their corners. Points whose corners were not measured are left out.
func readCorners(model string, means map[point]step) (map[point]step, error) {
	columns := []string{"nodes", "gpus", "local"}
	for i := range 4 {
		columns = append(columns, fmt.Sprint("nodes", i), fmt.Sprint("gpus", i), fmt.Sprint("local", i))
	}
	times := map[point]step{}
	err := readCSV(cornerFiles, "corners/"+model+".csv", columns, func(v []float64) {
		if t, ok := barycentric(v[:3], v[3:], means); ok {
			times[pointOf(v)] = t
		}
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return times, err
}

func pointOf(v []float64) point { return point{size{int(v[0]), int(v[1])}, int(v[2])} }

// barycentric gives corners the weights with which their mean is the point, and returns the time's mean.
func barycentric(p, corners []float64, means map[point]step) (sum step, ok bool) {
	for len(corners) > 0 && corners[len(corners)-1] == 0 {
		corners = corners[:len(corners)-3]
	}
	n := len(corners) / 3
	sides := mat.NewDense(4, n, nil)
	for i := range n {
		sides.SetCol(i, append([]float64{1}, corners[3*i:3*i+3]...))
	}
	var weights mat.VecDense
	if weights.SolveVec(sides, mat.NewVecDense(4, append([]float64{1}, p...))) != nil {
		return sum, false
	}
	for i := range n {
		t, measured := means[pointOf(corners[3*i:])]
		if !measured {
			return sum, false
		}
		sum.time += weights.AtVec(i) * t.time
		sum.sync += weights.AtVec(i) * t.sync
	}
	return sum, true
}
