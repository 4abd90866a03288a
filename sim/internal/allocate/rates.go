package allocate

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"os"
)

// Rates are the speeds of models, in steps a second, by type of GPU and by [RateKey].
type Rates map[string]map[string]float64

// RateKey names a model on a number of GPUs, as in "('ResNet-18 (batch size 16)', 1)".
func RateKey(model string, gpus int) string { return fmt.Sprintf("('%s', %d)", model, gpus) }

// ReadRates reads a table of Gavel's authors, such as their simulation_throughputs.json, gzipped or not. It has objects by type of GPU, in
// these by model, and there "null" is the speed of the model alone. What it says of two models on one GPU is not read.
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
