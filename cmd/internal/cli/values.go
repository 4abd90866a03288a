package cli

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"
)

// Into returns a flag setter that parses its argument and stores the result in *to.
func Into[T any](to *T, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		v, err := parse(text)
		if err != nil {
			return err
		}
		*to = v
		return nil
	}
}

// String accepts any value.
func String(s string) (string, error) { return s, nil }

// Int parses a decimal integer.
func Int(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errors.New("want an integer")
	}
	return n, nil
}

// Seed parses a random seed.
func Seed(text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, errors.New("want a non-negative integer")
	}
	return n, nil
}

// Float parses a floating-point number.
func Float(text string) (float64, error) {
	x, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, errors.New("want a number")
	}
	return x, nil
}

// Duration parses a Go duration or, like nccl-tests, an integer number of seconds.
func Duration(text string) (time.Duration, error) {
	const maxSeconds = math.MaxInt64 / int(time.Second) // more would overflow a Duration
	seconds, err := strconv.Atoi(text)
	if err == nil && -maxSeconds <= seconds && seconds <= maxSeconds {
		return time.Duration(seconds) * time.Second, nil
	}

	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, errors.New("want a duration, such as 500ms, 30s or 5m")
	}
	return d, nil
}

// Strings parses a comma-separated list.
func Strings(text string) ([]string, error) { return strings.Split(text, ","), nil }

// OneOf returns a parser for one of c's names.
func OneOf[T ~string](c Choice) func(string) (T, error) {
	return func(text string) (T, error) {
		name, err := c.Find(text)
		return T(name), err
	}
}

// ListOf returns a parser for a comma-separated list of c's names, each converted by parse.
func ListOf[T any](c Choice, parse func(string) (T, error)) func(string) ([]T, error) {
	return func(text string) ([]T, error) {
		names, err := c.List(text)
		if err != nil {
			return nil, err
		}

		var values []T
		for _, name := range names {
			v, err := parse(name)
			if err != nil {
				return nil, err
			}
			values = append(values, v)
		}
		return values, nil
	}
}
