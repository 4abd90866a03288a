package view

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/report/busbw"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// A series is one line of a chart.
type series struct {
	Collective string          `json:"collective"`
	Label      string          `json:"label"`
	Times      map[int]float64 `json:"times"` // microseconds by size in bytes
	// BusFactor is the bus bandwidth divided by the algorithm bandwidth, or 0 if it is unknown.
	BusFactor float64 `json:"busFactor"`
}

// A measurement is the result for one size. Its bandwidths are 0 where they are not defined.
type measurement struct {
	Time  float64
	AlgBW float64 `json:"alg_bw"`
	BusBW float64 `json:"bus_bw"`
}

func (m measurement) busFactor() float64 {
	if m.AlgBW < 1e-12 || m.BusBW > 2*m.AlgBW { // no collective has a factor over 2
		return 0
	}
	return max(m.BusBW/m.AlgBW, 0)
}

// busFactorOf returns the factor of an operation of "arbench vs", whose files have no bandwidths.
func busFactorOf(operation string, ranks int) float64 {
	c, err := schedule.ParseCollective(operation)
	if err != nil || ranks < 2 {
		return 0
	}
	return busbw.Factor(c, ranks)
}

// resultFile has the fields that the viewer needs from arbench (Results) and "arbench vs" (Tables).
type resultFile struct {
	SchemaVersion int `json:"schema_version"` // of Results
	Version       int // of Tables

	Config  struct{ Algorithm string }
	Results []struct {
		Collective, Transport, Type, Redop string
		Ranks, Size                        int
		InPlace                            measurement `json:"in_place"`
		OutOfPlace                         measurement `json:"out_of_place"`
	}
	Tables []struct {
		Transport, Memory string
		Data, Distance    string // may be empty
		Ranks             int
		Cells             []struct {
			Operation string
			Size      int
			Time      float64 `json:"ringo_us"`
			Ratios    []struct {
				Peer string
				Time float64 `json:"peer_us"`
			}
		}
	}
}

func (f *resultFile) checkVersion() error {
	if f.SchemaVersion != 0 {
		return fileversion.Check("the file", f.SchemaVersion, fileversion.Result)
	}
	return fileversion.Check("the file", f.Version, fileversion.Versus)
}

// parseResults returns the series of a result file. There is at least one.
func parseResults(data []byte) (all []series, err error) {
	var file resultFile
	decodeErr := json.Unmarshal(data, &file)
	if err := cmp.Or(file.checkVersion(), decodeErr); err != nil {
		return nil, err
	}

	times := map[[2]string]map[int]float64{} // the Times of each series, by collective and label
	add := func(collective, label string, size int, micros, busFactor float64) {
		if size <= 0 || micros < 1e-6 || micros > 1e12 {
			return // not a point on logarithmic axes
		}

		key := [2]string{collective, label}
		if times[key] == nil {
			times[key] = map[int]float64{}
			all = append(all, series{collective, label, times[key], busFactor})
		}
		times[key][size] = micros
	}

	for _, r := range file.Results {
		label := fmt.Sprintf("%s, %d ranks, %s, %s %s", file.Config.Algorithm, r.Ranks, r.Transport, r.Type, r.Redop)
		m := cmp.Or(r.InPlace, r.OutOfPlace)
		add(r.Collective, label, r.Size, m.Time, m.busFactor())
	}
	for _, t := range file.Tables {
		job := fmt.Sprintf(", %d ranks, %s, %s", t.Ranks, t.Transport, t.Memory)
		for _, condition := range []string{t.Data, t.Distance} {
			if condition != "" {
				job += ", " + condition
			}
		}
		for _, c := range t.Cells {
			busFactor := busFactorOf(c.Operation, t.Ranks)
			add(c.Operation, "Ringo"+job, c.Size, c.Time, busFactor)
			for _, r := range c.Ratios {
				add(c.Operation, r.Peer+job, c.Size, r.Time, busFactor)
			}
		}
	}

	if len(all) == 0 {
		return nil, errors.New("no times by message size; want the output of arbench -J")
	}
	return all, nil
}
