package allocate

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"os"
)

// Rates holds throughputs in steps per second, keyed by GPU type and then by [RateKey].
type Rates map[string]map[string]float64

// RateKey returns Gavel's key for a model and GPU count: "('ResNet-18 (batch size 16)', 1)".
func RateKey(model string, gpus int) string { return fmt.Sprintf("('%s', %d)", model, gpus) }

// ReadRates reads an optionally gzipped table in the format of Gavel's simulation_throughputs.json.
// It uses the isolated throughputs, stored under the key "null", and ignores those of colocated
// jobs.
func ReadRates(file string) (Rates, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(text, []byte{0x1f, 0x8b}) {
		z, err := gzip.NewReader(bytes.NewReader(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		if text, err = io.ReadAll(z); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	var table map[string]map[string]struct {
		Isolated float64 `json:"null"`
	}
	if err := json.Unmarshal(text, &table); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	rates := Rates{}
	for kind, models := range table {
		rates[kind] = map[string]float64{}
		for key, m := range models {
			rates[kind][key] = m.Isolated
		}
	}
	return rates, nil
}
