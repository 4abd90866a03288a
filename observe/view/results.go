package view

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
)

// A series is one line of a chart.
type series struct {
	Collective string          `json:"collective"`
	Label      string          `json:"label"`
	Times      map[int]float64 `json:"times"` // microseconds by size in bytes
}

// resultFile has the fields that the viewer needs from arbench (Results) and "arbench vs" (Tables).
type resultFile struct {
	Config  struct{ Algorithm string }
	Results []struct {
		Collective, Transport, Type, Redop string
		Ranks, Size                        int
		InPlace                            struct{ Time float64 } `json:"in_place"`
		OutOfPlace                         struct{ Time float64 } `json:"out_of_place"`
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

// parseResults returns the series of a result file. There is at least one.
func parseResults(data []byte) (all []series, err error) {
	var file resultFile
	if err := json.Unmarshal(data, &file); err != nil {
		return nil, err
	}

	times := map[[2]string]map[int]float64{} // the Times of each series, by collective and label
	add := func(collective, label string, size int, micros float64) {
		if size <= 0 || micros < 1e-6 || micros > 1e12 {
			return // not a point on logarithmic axes
		}

		key := [2]string{collective, label}
		if times[key] == nil {
			times[key] = map[int]float64{}
			all = append(all, series{collective, label, times[key]})
		}
		times[key][size] = micros
	}

	for _, r := range file.Results {
		label := fmt.Sprintf("%s, %d ranks, %s, %s %s", file.Config.Algorithm, r.Ranks, r.Transport, r.Type, r.Redop)
		add(r.Collective, label, r.Size, cmp.Or(r.InPlace.Time, r.OutOfPlace.Time))
	}
	for _, t := range file.Tables {
		job := fmt.Sprintf(", %d ranks, %s, %s", t.Ranks, t.Transport, t.Memory)
		for _, condition := range []string{t.Data, t.Distance} {
			if condition != "" {
				job += ", " + condition
			}
		}
		for _, c := range t.Cells {
			add(c.Operation, "Ringo"+job, c.Size, c.Time)
			for _, r := range c.Ratios {
				add(c.Operation, r.Peer+job, c.Size, r.Time)
			}
		}
	}

	if len(all) == 0 {
		return nil, errors.New("no times by message size; want the output of arbench -J")
	}
	return all, nil
}
