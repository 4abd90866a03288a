package gomlx

// GoMLX keeps the learning rate in two places. The program sets a hyperparameter. An optimizer copies that into a
// variable when it builds its first graph, and from then on reads only the variable, which hooks may change.
//
// In plain GoMLX, NewTrainer deletes the variable, so each launch starts from the hyperparameter. The adapter restores
// the variable instead, because a restart must not undo what a hook has done. It makes an exception if the author asks
// for another rate: the handler excludes the hyperparameter from loading, and the program sets another value than it
// did in the launch that wrote the checkpoint.

import (
	"cmp"
	"strings"

	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp"
)

// rateSuffix ends the path of each variable with a learning rate. The scope of its optimizer precedes it.
var rateSuffix = model.ScopeSeparator + optimizer.Scope + model.ScopeSeparator + optimizer.ParamLearningRate

func isRate(path string) bool { return strings.HasSuffix(path, rateSuffix) }

// launchRates holds the hyperparameters with learning rates, by path, as the program had set them when it called
// Resume. The later values would not do for a comparison of two launches, because a hook may change them too.
type launchRates map[string]float64

func launchRatesOf(store *model.Store) launchRates {
	rates := launchRates{}
	for path, value := range store.IterParams() {
		if _, key := model.SplitPath(path); key != optimizer.ParamLearningRate {
			continue
		}

		switch value.(type) {
		case float64, float32, int:
			rates[path] = shapes.ConvertTo[float64](value)
		}
	}
	return rates
}

// lookUp returns the hyperparameter from which the variable at path gets its first value. As in GoMLX, that is the
// one in the innermost scope around the optimizer. param is "" if there is none.
func (rates launchRates) lookUp(path string) (param string, rate float64) {
	for candidate := range rates {
		scope := strings.TrimSuffix(candidate, optimizer.ParamLearningRate)
		if strings.HasPrefix(path, scope) && len(candidate) > len(param) {
			param = candidate
		}
	}
	return param, rates[param]
}

// loadWithRates is load for a checkpoint of h, except for the variables for which this launch has other rates.
// It returns the rates with which training continues, as attributes for a log.
func (s *state) loadWithRates(h handler, list []ddp.Tensor) (attributes []any, err error) {
	header, err := decodeHeader(list)
	if err != nil {
		return nil, err
	}
	held := variablesByPath(h.store) // those that the program has created or used by itself
	if err := s.load(list); err != nil {
		return nil, err
	}

	for _, v := range s.recordOf(h.store).list(h.store, "") {
		if !isRate(v.name) {
			continue
		}

		param, rate := s.launchRates.lookUp(v.name)
		oldParam, oldRate := header.LaunchRates.lookUp(v.name)
		isNew := rate != oldRate && h.excludesParam(cmp.Or(param, oldParam))

		var shown any = rate
		switch {
		case !isNew:
			shown, err = scalarOf(v.Variable)
		case held[v.name] != nil && param != "": // the program may have kept a pointer to it
			err = v.SetValue(tensors.MustFromAnyValue(shapes.CastAsDType(rate, v.DType())))
		default: // the optimizer creates it again
			err = h.store.DeleteVariable(v.name)
		}
		if err != nil {
			return nil, err
		}

		if isNew && param == "" {
			shown = "the optimizer's"
		}
		attributes = append(attributes, strings.TrimPrefix(v.name, model.RootScopePath), shown)
	}
	return attributes, nil
}

func scalarOf(v *model.Variable) (any, error) {
	value, err := v.Value()
	if err != nil {
		return nil, err
	}
	return value.Value(), nil
}
