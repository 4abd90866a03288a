package goodput

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"

	"gonum.org/v1/gonum/mat"
)

// cornerFiles lists the simplex corners from which the Pollux simulator interpolates unmeasured
// step times. That simulator uses SciPy's Delaunay triangulation over (nodes, GPUs, local batch
// size). The triangulation of a grid is not unique, and reproducing the published completion times
// requires the same one. The files therefore record SciPy's choice for every point in the published
// workloads where [linear] gives a different result. Each point has up to four corners, padded with
// zeros.
//
//go:embed corners
var cornerFiles embed.FS

// readCorners returns the interpolated step times of the points listed for model. It omits points
// with an unmeasured corner.
func readCorners(model string, means map[point]step) (map[point]step, error) {
	columns := []string{"nodes", "gpus", "local"}
	for i := range 4 {
		columns = append(columns, fmt.Sprint("nodes", i), fmt.Sprint("gpus", i), fmt.Sprint("local", i))
	}
	times := map[point]step{}
	err := readCSV(cornerFiles, "corners/"+model+".csv", columns, func(v []float64) {
		if st, ok := barycentric(v[:3], v[3:], means); ok {
			times[pointOf(v)] = st
		}
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return times, err
}

func pointOf(v []float64) point { return point{size{int(v[0]), int(v[1])}, int(v[2])} }

// barycentric interpolates the step time at p from the corners of its simplex.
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
		st, measured := means[pointOf(corners[3*i:])]
		if !measured {
			return sum, false
		}
		sum.time += weights.AtVec(i) * st.time
		sum.sync += weights.AtVec(i) * st.sync
	}
	return sum, true
}
