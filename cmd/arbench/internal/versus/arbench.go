package versus

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
)

// arbenchFile is the subset of arbench's JSON report that this package reads.
type arbenchFile struct {
	Results []struct {
		Size    int64 `json:"size"`
		Iters   int   `json:"actual_iterations"`
		Ranks   int   `json:"ranks"`
		InPlace struct {
			Time   float64         `json:"time"`
			NWrong json.RawMessage `json:"nwrong"`
		} `json:"in_place"`
		Min float64 `json:"min_us"`
		P50 float64 `json:"p50_us"`
		P99 float64 `json:"p99_us"`
		CPU float64 `json:"cpu_us"`
	} `json:"results"`
	Errors []json.RawMessage `json:"errors"`
}

// convertArbench converts an arbench report to raw rows; template supplies the remaining fields. It
// rejects results that were not validated or have the wrong number of ranks.
func convertArbench(in io.Reader, out io.Writer, template row) error {
	var file arbenchFile
	if err := json.NewDecoder(in).Decode(&file); err != nil {
		return fmt.Errorf("arbench JSON: %w", err)
	}
	for _, r := range file.Results {
		wrong, err := wrongCount(r.InPlace.NWrong)
		if err != nil {
			return fmt.Errorf("arbench JSON: size %d: %w", r.Size, err)
		}
		if r.Ranks != 0 && r.Ranks != template.Ranks {
			return fmt.Errorf("arbench JSON: size %d: %d ranks, want %d", r.Size, r.Ranks, template.Ranks)
		}
		result := template
		result.Bytes, result.Wrong = r.Size, wrong
		result.Min, result.Median, result.P99 = r.Min, r.P50, r.P99
		if r.Iters > 0 {
			result.Iters = r.Iters
		}
		if result.Median <= 0 {
			return fmt.Errorf("arbench JSON: size %d: no p50_us", r.Size)
		}
		fmt.Fprintf(out, "%s,%s,%d,%d,%d,%.2f,%.2f,%.2f,%d,%.2f,%.2f\n",
			result.Library, result.Config, result.Ranks, result.Bytes, result.Iters,
			result.Min, result.Median, result.P99, result.Wrong, r.InPlace.Time, r.CPU)
	}
	if len(file.Errors) > 0 {
		return fmt.Errorf("arbench reported: %s", file.Errors[0])
	}
	if len(file.Results) == 0 {
		return fmt.Errorf("arbench JSON: no results")
	}
	return nil
}

// wrongCount parses nwrong, which may be a number or a numeric string.
func wrongCount(raw json.RawMessage) (int64, error) {
	text := string(raw)
	if s, err := strconv.Unquote(text); err == nil {
		text = s
	}
	n, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, fmt.Errorf("not checked (in_place.nwrong is %q)", text)
	}
	return int64(n), nil
}
