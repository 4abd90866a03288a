package gomlx

// GoMLX keeps the learning rate in two places. The program sets a hyperparameter. An optimizer copies the
// hyperparameter into a variable when it builds its first graph, and from then on reads only the variable,
// which hooks may change.
//
// In plain GoMLX, NewTrainer deletes the variable, so each launch starts from the hyperparameter. The adapter
// restores the variable instead, because a restart must not undo what a hook has done. It makes an exception if
// the user asks for another rate: the handler excludes the hyperparameter from loading, and the program sets
// another value than it did in the launch that wrote the checkpoint.
//
// For example, such a program sets 0.1, and a hook lowers the rate to 0.01. A second launch that sets 0.1 again
// continues at 0.01. One that sets 0.05 continues at 0.05.

import (
	"cmp"
	"maps"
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

// hasRateName reports whether the last element of path is the name of the learning rate. Unlike isRate, it is also true
// for the hyperparameters, which may be in any scope.
func hasRateName(path string) bool {
	_, name := model.SplitPath(path)
	return name == optimizer.ParamLearningRate
}

// launchRates holds the hyperparameters with learning rates, by path, as the program had set them when it called
// Resume. A checkpoint records them next to the current hyperparameters. The current ones cannot show whether the author
// has asked for another rate, because a hook may have changed them during training.
type launchRates map[string]float64

func launchRatesOf(store *model.Store) launchRates {
	rates := launchRates{}
	for path, value := range store.IterParams() {
		if !hasRateName(path) {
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

// loadWithRates loads the state from a checkpoint of h. Unlike load, it skips the hyperparameters that h excludes, and
// replaces the learning rates that this launch changes. It returns the rates with which training continues, as
// attributes for a log.
func (s *state) loadWithRates(h handler, list []ddp.Tensor) (attributes []any, err error) {
	header, err := decodeHeader(list)
	if err != nil {
		return nil, err
	}
	s.rates.saved = header.LaunchRates
	s.rates.excludes = h.excludesParam

	// If both launches have set the same rate, the hyperparameter is loaded even though h excludes it. The earlier
	// launch may have lowered the hyperparameter, and the program may compute the rate of its next stage from it.
	if len(header.Stores) > 0 {
		maps.DeleteFunc(header.Stores[0].Params, func(path string, _ any) bool {
			return h.excludesParam(path) && !s.rates.isUnchanged(path)
		})
	}
	if list[0].Data, err = encode(header); err != nil {
		return nil, err
	}

	held := variablesByPath(h.store) // the program may have pointers to the variables that exist before loading
	if err := s.load(list); err != nil {
		return nil, err
	}

	for _, v := range s.recordOf(h.store).list(h.store, "") {
		if !isRate(v.name) {
			continue
		}

		var shown any
		if s.rates.isNew(v.name) {
			shown, err = s.rates.apply(h.store, v, held[v.name] != nil)
		} else {
			shown, err = scalarOf(v.Variable)
		}
		if err != nil {
			return nil, err
		}
		attributes = append(attributes, strings.TrimPrefix(v.name, model.RootScopePath), shown)
	}
	return attributes, nil
}

// rates compares the launch rates of this launch (own) with those in its checkpoint (saved). Its methods take
// the path of a hyperparameter or a variable in the store of Resume's handler.
type rates struct {
	own, saved launchRates
	excludes   func(param string) bool // nil unless this rank has loaded a checkpoint
}

// isUnchanged reports whether path has a learning rate that both launches have set to the same value.
func (r rates) isUnchanged(path string) bool {
	param, own := r.own.lookUp(path)
	_, saved := r.saved.lookUp(path)
	return hasRateName(path) && param != "" && own == saved
}

// isNew reports whether path has a learning rate that this launch changes.
func (r rates) isNew(path string) bool {
	if r.excludes == nil || !hasRateName(path) {
		return false
	}

	param, own := r.own.lookUp(path)
	savedParam, saved := r.saved.lookUp(path)
	return own != saved && r.excludes(cmp.Or(param, savedParam))
}

// apply gives v this launch's rate, and returns that rate for a log. It normally deletes v, so that the optimizer
// creates the variable again from the hyperparameter. If isHeld is true, the program may have a pointer to v, which must
// stay valid, so apply sets the value instead.
func (r rates) apply(store *model.Store, v variable, isHeld bool) (shown any, err error) {
	param, rate := r.own.lookUp(v.name)
	switch {
	case param == "":
		return "the optimizer's", store.DeleteVariable(v.name)
	case isHeld:
		return rate, v.SetValue(tensors.MustFromAnyValue(shapes.CastAsDType(rate, v.DType())))
	}
	return rate, store.DeleteVariable(v.name)
}

func scalarOf(v *model.Variable) (any, error) {
	value, err := v.Value()
	if err != nil {
		return nil, err
	}
	return value.Value(), nil
}
