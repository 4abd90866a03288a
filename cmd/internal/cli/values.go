package cli

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"
)

// Into makes a flag's setter of a function that reads a value.
func Into[T any](to *T, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		v, err := parse(text)
		if err == nil {
			*to = v
		}
		return err
	}
}

// String takes any value.
func String(s string) (string, error) { return s, nil }

// True is the value of a flag that takes none.
func True(string) (bool, error) { return true, nil }

// Int reads one.
func Int(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errors.New("give a whole number")
	}
	return n, nil
}

// Seed reads what random numbers begin with.
func Seed(text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, errors.New("give a whole number from 0 on")
	}
	return n, nil
}

// Float reads a number.
func Float(text string) (float64, error) {
	x, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, errors.New("give a number")
	}
	return x, nil
}

// Duration reads a duration, or a number of seconds as nccl-tests takes it.
func Duration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if seconds, e := strconv.Atoi(text); e == nil && max(seconds, -seconds) <= math.MaxInt64/int(time.Second) {
		return time.Duration(seconds) * time.Second, nil
	}
	if err != nil {
		return 0, errors.New("give a duration, such as 500ms, 30s or 5m")
	}
	return d, nil
}

// Strings reads texts separated by commas.
func Strings(text string) ([]string, error) { return strings.Split(text, ","), nil }

// OneOf reads one of c's names, which are texts of type T.
func OneOf[T ~string](c Choice) func(string) (T, error) {
	return func(text string) (T, error) {
		name, err := c.Find(text)
		return T(name), err
	}
}

// ListOf reads some of c's names, and what each stands for.
func ListOf[T any](c Choice, parse func(string) (T, error)) func(string) ([]T, error) {
	return func(text string) (values []T, err error) {
		names, err := c.List(text)
		for _, name := range names {
			v, err := parse(name)
			if err != nil {
				return nil, err
			}
			values = append(values, v)
		}
		return values, err
	}
}
