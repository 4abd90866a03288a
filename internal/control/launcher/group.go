package launcher

import (
	"cmp"
	"errors"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// DefaultName is the name of a group whose program has not chosen one.
const DefaultName = "world"

// A Group holds the settings of a call of Join that determine what it shares with the launcher's job.
type Group struct {
	Name            string // "" stands for DefaultName
	Rank, WorldSize int    // both 0 for those of the launcher
	HasStore        bool   // the program supplies the store
	HasCredentials  bool   // the program supplies a token or certificates
}

// Scope returns the widest scope of the variables that apply to g. It is env.Job for the launcher's group.
//
// The result depends neither on the rank nor on the other groups of the process. All ranks therefore get the
// same scope for a group, in whatever order they join their groups.
func (g Group) Scope(getenv func(string) string) env.Scope {
	e := environment{get: getenv}
	d, _, err := e.detect() // Launch reports the error if g needs these variables
	hasJob := d != nil || err != nil || getenv("RINGO_STORE") != "" || getenv(notify.Variable) != ""
	hasJobSize := g.WorldSize == 0 || d == nil || g.WorldSize == d.worldSize.value

	switch {
	case g.isPrivate():
		return env.Process
	case !hasJob: // the variables can only be meant for the program's own groups
		return env.Job
	case !g.HasStore && !g.isNamed() && hasJobSize:
		return env.Job
	case g.WorldSize == 0:
		return env.Ranks
	case !g.HasStore:
		return env.Store
	default:
		return env.Process
	}
}

func (g Group) isPrivate() bool { return g.WorldSize == 1 && !g.HasStore }

func (g Group) isNamed() bool { return g.Name != "" && g.Name != DefaultName }

// Launch returns the settings and credentials with which this process opens the store of g. The rank and
// world size in the result describe the users of the store. Unless g.WorldSize is 0, they may differ from
// those of g.
func (g Group) Launch(getenv func(string) string) (Launch, error) {
	switch {
	case g.isPrivate():
		return Launch{WorldSize: 1}, nil
	case g.Scope(getenv) == env.Process:
		return g.independentLaunch(getenv)
	case g.WorldSize == 0:
		return g.detectLaunch(getenv)
	case !g.isNamed():
		return StoreFromEnv(getenv, g.Rank, g.WorldSize) // the program overrides the launcher's ranks
	}

	// A named group shares the store with the launcher's group, and either may open it first. Use the launcher's
	// settings, so that the same process serves the store in both cases, with the same job ID and on the same
	// addresses.
	return g.sharedLaunch(getenv)
}

// sharedLaunch returns the settings with which the launcher's group opens its store, or those of g if there is no
// launcher.
func (g Group) sharedLaunch(getenv func(string) string) (Launch, error) {
	l, found, err := FromEnv(getenv)
	if found || err != nil {
		return l, err
	}
	return StoreFromEnv(getenv, g.Rank, g.WorldSize)
}

// detectLaunch returns the settings of the launcher that started this process, or those of a single
// rank if there is no launcher.
func (g Group) detectLaunch(getenv func(string) string) (Launch, error) {
	l, found, err := FromEnv(getenv)
	if found || err != nil {
		return l, err
	}

	// Running alone would hide a mistake if the user expects other ranks.
	if g.HasStore {
		return l, errors.New("a store is configured but no launcher was detected; " + assignRanks)
	}
	e := environment{get: getenv}
	if err := e.checkAlone(); err != nil {
		return l, err
	}
	return Launch{WorldSize: 1, Warning: e.aloneWarning()}, nil
}

// independentLaunch is Launch for a group with its own store and ranks. If the program supplies no
// credentials, the group uses the token or certificates that the user has set in the environment. Falling
// back to the default user key would give it less protection than the user has asked for.
func (g Group) independentLaunch(getenv func(string) string) (Launch, error) {
	l := Launch{Rank: g.Rank, WorldSize: g.WorldSize}
	if g.HasCredentials {
		return l, nil
	}

	var err error
	l.Token, err = ConfiguredToken(getenv)
	l.TLS = TLSFiles(getenv)
	return l, err
}

// CompleteStore adds the environment's settings to those with which a program serves or dials a store itself. own has
// at most Store, Job and the credentials. Only these fields and Advertised of the result are meaningful.
//
// The store that RINGO_STORE names gets the job ID and the credentials of the launcher's group. Any other store may
// have users outside the job, so it gets the credentials of an independent group.
func CompleteStore(getenv func(string) string, own Launch) (Launch, error) {
	g := Group{WorldSize: 1, HasCredentials: own.HasCredentials() || own.Insecure}
	launch := g.independentLaunch
	if own.Store != "" && own.Store == getenv("RINGO_STORE") {
		launch = g.sharedLaunch
	}
	l, err := launch(getenv)
	if err != nil {
		return Launch{}, err
	}

	l.Store = own.Store
	l.Job = cmp.Or(own.Job, l.Job)
	l.Advertised = AdvertisedHost(getenv)
	l.SetCredentials(own.Token, own.TLS, own.Insecure)
	return l, nil
}

// generatedPrefix marks a token that a launcher has generated for one job. An independent group must not use
// such a token, because its members outside the job cannot know it. The mark is part of the token, and not a
// separate variable, so that it stays correct if a script replaces the token or passes it on.
const generatedPrefix = "ringo-generated-"

// GenerateToken returns a new token for a launcher to give to the ranks of one job.
func GenerateToken() string { return generatedPrefix + auth.NewToken() }

// ConfiguredToken returns the token in the environment, or nil if there is none or it is from [GenerateToken].
func ConfiguredToken(getenv func(string) string) ([]byte, error) {
	token, err := environment{get: getenv}.token()
	if strings.HasPrefix(string(token), generatedPrefix) {
		return nil, nil
	}
	return token, err
}
